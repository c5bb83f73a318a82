# Two hosts, one cluster. `vagrant up` installs this checkout on both with the scripts in scripts/provision,
# proves that pods reach each other across them, and writes a kubeconfig for the host:
#
#   kubectl --kubeconfig .vagrant/admin.kubeconfig get nodes
#
# It reads WHERRY_BOX, WHERRY_MIRROR and WHERRY_TIMEOUT; see docs/vagrant.md.

require "digest"
require "fileutils"
require "shellwords"

NETWORK = "192.168.56".freeze
MASTER = { name: "master", address: "#{NETWORK}.11" }.freeze
NODE = { name: "node", address: "#{NETWORK}.12" }.freeze

GIVEN_BOX = ENV["WHERRY_BOX"].to_s.freeze
OWN_BOX = File.expand_path("out/libvirt.box", __dir__).freeze # `scripts/vm box` makes it
INSTALLED_BOX = "debian/bookworm64".freeze # only for those who have it: its registry has closed
DOCKER_IMAGE = "wherry-vagrant".freeze
NOT_COPIED = %w[.git/ .venv/ .vagrant/ out/].freeze

# What systemd and containerd need in a container. Unlike --privileged, this shows the guests none of the
# host's terminals and disks, and also works where the host's root lacks a capability.
DOCKER_FLAGS = [
  *%w[SYS_ADMIN NET_ADMIN SYS_PTRACE DAC_READ_SEARCH IPC_LOCK IPC_OWNER SYS_NICE].map { |name| "--cap-add=#{name}" },
  *%w[seccomp apparmor systempaths].map { |name| "--security-opt=#{name}=unconfined" },
  "--security-opt=label=disable", "--device-cgroup-rule=a *:* rwm", "--cgroupns=private",
  "--tmpfs=/run:exec,mode=755", "--tmpfs=/run/lock"
].freeze

# An emulated guest is ten to fifteen times slower. A leader that fills its caches would miss its Lease there,
# and start over for ever.
EMULATED_TIMEOUT_S = 1800
EMULATED_MASTER_FLAGS = %w[
  --kube-scheduler-arg=no-leader-elect
  --kube-controller-manager-arg=no-leader-elect
  --kube-controller-manager-arg=node-monitor-grace-period=5m
].freeze

# Paths in the guests.
PROJECT = "/opt/wherry".freeze
MOUNTED_CLONE = "/mnt/clone".freeze # only with Docker
DATA_DIR = "/var/lib/wherry".freeze
TOKEN_FILE = "/run/wherry-join.token".freeze

# The node needs a provisioned master, also with a provider that starts machines in parallel.
ENV["VAGRANT_NO_PARALLEL"] = "yes"

# A missing guest gets the provider of the other one, so that --provider is needed only once.
Dir.glob(".vagrant/machines/*/*/id", base: __dir__) do |id|
  ENV["VAGRANT_DEFAULT_PROVIDER"] = File.basename(File.dirname(id))
end

# The steps that involve two machines, or a machine and the host. They use Vagrant's own connections:
# `vagrant ssh` would need a POSIX shell on the host, and would mix typed keys into its output.
module Wherry
  # Vagrant prints its own kind of error without a backtrace.
  class Error < Vagrant::Errors::VagrantError
    attr_reader :error_message

    def initialize(message)
      @error_message = message
      super()
    end
  end

  module_function

  # The command line of a script in scripts/provision. A checkout on Windows has no executable bits.
  def command(script, settings = {}, emulated: false)
    defaults = emulated ? { "WHERRY_TIMEOUT" => EMULATED_TIMEOUT_S.to_s } : {}
    settings = defaults.merge(ENV.slice("WHERRY_MIRROR", "WHERRY_TIMEOUT"), settings)
    variables = settings.map { |name, value| "#{name}=#{value.shellescape}" }
    "#{variables.join(' ')} bash #{PROJECT}/scripts/provision/#{script}"
  end

  # /dev/kvm alone says little: a host that is virtual itself may have it although its processor cannot virtualise.
  def lacks_kvm?
    return false unless File.exist?("/proc/cpuinfo")

    x86_flags = File.read("/proc/cpuinfo")[/^flags\s*:.*/]
    !File.exist?("/dev/kvm") || (!x86_flags.nil? && !x86_flags.match?(/\b(vmx|svm)\b/))
  end

  # `source` is a file, a URL, or the name of a box. Vagrant keeps a box by its name and never looks at the
  # source again, so each file and URL gets a name of its own, and a file that has changed gets a new one.
  def use_box(vm, source)
    file = File.expand_path(source, __dir__)
    if File.file?(file)
      vm.box_url = file
      vm.box = box_name(file, File.size(file), File.mtime(file).to_i)
    elsif source.include?("://")
      vm.box_url = source
      vm.box = box_name(source)
    else
      vm.box = source
    end
  end

  def box_name(*parts)
    "wherry-#{Digest::SHA256.hexdigest(parts.join(' '))[0, 12]}"
  end

  # Vagrant would look for a missing box in its public registry. VAGRANT_SERVER_URL names a user's own.
  def require_box(machine)
    return if machine.box || machine.config.vm.box_url
    return if !GIVEN_BOX.empty? && ENV.key?("VAGRANT_SERVER_URL")

    fault = if GIVEN_BOX.empty?
              "There is no box for #{machine.provider_name}"
            else
              "WHERRY_BOX=#{GIVEN_BOX} is no file, no URL, and no box that you have for #{machine.provider_name}"
            end
    ways = ways_to_start(machine.provider_name).map { |way| "  * #{way}" }
    raise Error, ["#{fault}, and Vagrant's public registry has closed. Do one of these:", *ways].join("\n")
  end

  def ways_to_start(provider)
    ways = []
    if provider == :libvirt && File.exist?("/etc/debian_version") && RUBY_PLATFORM.start_with?("x86_64")
      up = GIVEN_BOX.empty? ? "vagrant up" : "WHERRY_BOX= vagrant up"
      script = File.join(__dir__, "scripts/vm").shellescape
      ways << "Build a box from Debian's packages: `sudo #{script} box && #{up} --provider=libvirt`"
    end
    docker, = Vagrant.plugin("2").manager.providers[:docker]
    containers = docker.usable? ? "Use containers" : "Install and start Docker, and use containers"
    ways << "#{containers}, which need no box: `vagrant up --provider=docker`"
    ways << "Set WHERRY_BOX to the file or URL of a #{provider} box with Debian 12 or 13."
  end

  # With the provider's own `build_dir`, `vagrant reload` would replace a guest, and so delete its volumes.
  def build_image(machine)
    context = File.join(__dir__, "scripts")
    machine.ui.output("Building the image #{DOCKER_IMAGE}; the first time takes a minute or two...")
    done = Vagrant::Util::Subprocess.execute(
      "docker", "build", "--tag=#{DOCKER_IMAGE}", "--file=#{context}/vagrant/Dockerfile", context
    )
    raise Error, "`docker build` has failed:\n#{(done.stdout + done.stderr).lines.last(20).join}" unless done.exit_code.zero?
  end

  # Defines the provisioner that runs master.sh or node.sh. A provider's own version takes its place, by its name.
  def provision_with(host, script, settings, first: [], emulated_flags: [])
    define = ->(vm, *lines) do
      vm.provision "wherry", type: "shell", preserve_order: true, inline: [*first, *lines].join("\n")
    end
    define.call(host.vm, command(script, settings))
    host.vm.provider "libvirt" do |_libvirt, override|
      define.call(override.vm, [command(script, settings, emulated: true), *emulated_flags].join(" ")) if lacks_kvm?
    end
    host.vm.provider "docker" do |_docker, override|
      excluded = NOT_COPIED.map { |name| "--exclude=#{name}" }.join(" ")
      copy = "rsync --recursive --links --times --delete #{excluded} #{MOUNTED_CLONE}/ #{PROJECT} || exit"
      define.call(override.vm, copy, command(script, settings))
    end
  end

  # A file of a machine's data directory; empty if it is missing.
  def read(machine, name)
    path = "#{DATA_DIR}/#{name}"
    output(machine, "if [ -e #{path} ]; then cat #{path}; fi")
  end

  def output(machine, line)
    text = +""
    machine.communicate.sudo(line) { |stream, data| text << data if stream == :stdout }
    text
  end

  # `machine.state` also locks Vagrant's index, and Vagrant may have killed a thread that held that lock.
  def running?(machine)
    machine.provider.state.id == :running
  end

  def running_master(node)
    master = node.env.machine(MASTER[:name].to_sym, node.provider_name)
    master if running?(master)
  end

  def require_master(node)
    running_master(node) or raise Error, "The node cannot join, because the master is not running. Run `vagrant up`."
  end

  def kubeconfig(env)
    env.local_data_path.join("admin.kubeconfig")
  end

  # .gitattributes does not convert the files of a clone that is older than it.
  def check_line_endings(env)
    scripts = Dir.glob("scripts/{env,packages,provision/*.sh,vagrant/*.sh}", base: env.root_path)
    script = scripts.find { |name| env.root_path.join(name).binread.include?("\r\n") }
    raise Error, "#{script} has Windows' line endings, so the guests cannot run it. Make a new clone." if script
  end

  # The Docker provider ignores the --force of `vagrant halt`, which is to be a power cut.
  class CutPower
    def initialize(app, _env)
      @app = app
    end

    def call(env)
      machine = env[:machine]
      if env[:force_halt] && machine.provider_name == :docker && Wherry.running?(machine)
        machine.ui.info("Killing the container...")
        machine.provider.driver.execute("docker", "kill", machine.id)
      end
      @app.call(env)
    end
  end

  class CopyKubeconfig < Vagrant.plugin("2", :provisioner)
    def provision
      text = Wherry.read(machine, "admin.kubeconfig")
      return if text.empty?

      File.write(Wherry.kubeconfig(machine.env), text, mode: "wb", perm: 0o600)
      machine.ui.detail(Wherry.kubeconfig(machine.env).to_s)
    end
  end

  class CopyToken < Vagrant.plugin("2", :provisioner)
    def provision
      create = Wherry.command("token.sh", { "WHERRY_NAME" => NODE[:name] })
      token = Wherry.output(Wherry.require_master(machine), create).strip
      raise Error, "The master has no join token. Run `vagrant provision`." if token.empty?

      Vagrant::Util::CredentialScrubber.sensitive(token)
      machine.communicate.sudo("umask 077; echo #{token.shellescape} > #{TOKEN_FILE}")
    end
  end

  class ProveNetwork < Vagrant.plugin("2", :provisioner)
    def provision
      master = Wherry.running_master(machine)
      return machine.ui.warn("Nothing was proved: the master is not running. Run `vagrant up`.") unless master

      authorities = ca_certificates(master)
      return machine.ui.warn("Nothing was proved: the master has no cluster. Run `vagrant provision`.") if authorities.empty?

      check_membership(authorities)
      run_proof(master)
      machine.ui.success("The cluster is ready: kubectl --kubeconfig \"#{Wherry.kubeconfig(machine.env)}\" get nodes")
    end

    private

    # There are two while `wherry rotate ca` runs.
    def ca_certificates(guest)
      Wherry.read(guest, "pki/ca.crt").strip.split(/\s+(?=-----BEGIN)/)
    end

    def check_membership(authorities)
      trusted = ca_certificates(machine)
      raise Error, "The node has not joined. Run `vagrant provision node`." if trusted.empty?
      return if (trusted & authorities).any?

      raise Error, "The node belongs to the cluster of an earlier master. " \
        "To replace it and lose its volumes, run `vagrant destroy -f node` and `vagrant up`."
    end

    def run_proof(master)
      emulated = master.provider_name == :libvirt && Wherry.lacks_kvm?
      command = "#{Wherry.command('proof.sh', emulated: emulated)} #{MASTER[:name]} #{NODE[:name]}"
      output = +""
      status = master.communicate.sudo(command, error_check: false) { |_stream, data| output << data }
      machine.ui.detail(output.strip)
      raise Error, "The proof has failed; the lines above say why." unless status.zero?
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "wherry"
    action_hook(:cut_power, :machine_action_halt) { |hook| hook.prepend(CutPower) }
    provisioner(:kubeconfig) { CopyKubeconfig }
    provisioner(:join_token) { CopyToken }
    provisioner(:proof) { ProveNetwork }
  end
end

Vagrant.configure("2") do |config|
  Wherry.use_box(config.vm, GIVEN_BOX.empty? ? INSTALLED_BOX : GIVEN_BOX)
  config.vm.box_check_update = false
  config.vm.synced_folder ".", "/vagrant", disabled: true
  config.vm.synced_folder ".", PROJECT, type: "rsync", rsync__exclude: NOT_COPIED.dup

  # Without --provider, Vagrant takes the first of these that the host has.
  %w[virtualbox libvirt].each do |provider|
    config.vm.provider provider do |machine|
      machine.memory = 1536
      machine.cpus = 2
    end
  end

  config.vm.provider "libvirt" do |libvirt, override|
    Wherry.use_box(override.vm, OWN_BOX) if GIVEN_BOX.empty? && File.file?(OWN_BOX)
    if Wherry.lacks_kvm?
      libvirt.driver = "qemu"
      libvirt.cpu_mode = "maximum"
      override.vm.boot_timeout = EMULATED_TIMEOUT_S
      override.vm.graceful_halt_timeout = 300
    end
  end

  config.vm.provider "docker" do |docker, override|
    override.vm.box = nil
    docker.image = DOCKER_IMAGE
    docker.has_ssh = true
    docker.stop_timeout = 15 # systemd would wait 90 s for a pod that ignores SIGTERM
    # This provider syncs folders only when it creates a guest, so the guests copy the clone themselves.
    docker.create_args = [*DOCKER_FLAGS, "--volume=#{__dir__}:#{MOUNTED_CLONE}:ro"]
    override.vm.synced_folder ".", PROJECT, disabled: true
  end

  config.trigger.before :up, name: "check the box or image" do |trigger|
    trigger.ruby do |_env, machine|
      next if machine.id

      machine.provider_name == :docker ? Wherry.build_image(machine) : Wherry.require_box(machine)
    end
  end

  config.trigger.before :up, :provision, name: "check line endings" do |trigger|
    trigger.ruby { |env, _machine| Wherry.check_line_endings(env) }
  end

  config.vm.define MASTER[:name], primary: true do |host|
    host.vm.hostname = MASTER[:name]
    host.vm.network "private_network", ip: MASTER[:address]
    settings = { "WHERRY_NAME" => MASTER[:name], "WHERRY_ADDRESS" => MASTER[:address], "WHERRY_HIDE_TOKEN" => "1" }
    Wherry.provision_with(host, "master.sh", settings, emulated_flags: EMULATED_MASTER_FLAGS)
    host.vm.provision "kubeconfig", run: "always"
    host.trigger.after :destroy, name: "remove the kubeconfig" do |trigger|
      # The master keeps its id if the user declines.
      trigger.ruby { |env, master| FileUtils.rm_f(Wherry.kubeconfig(env)) unless master.id }
    end
  end

  config.vm.define NODE[:name] do |host|
    host.vm.hostname = NODE[:name]
    host.vm.network "private_network", ip: NODE[:address]
    # Vagrant provisions only at the first start. A node that has joined may start without the master.
    host.trigger.before :up, name: "check the master" do |trigger|
      trigger.ruby { |_env, node| Wherry.require_master(node) unless node.id }
    end
    settings = {
      "WHERRY_NAME" => NODE[:name],
      "WHERRY_ADDRESS" => NODE[:address],
      "WHERRY_MASTER" => MASTER[:address],
      "WHERRY_TOKEN_FILE" => TOKEN_FILE
    }
    host.vm.provision "join_token"
    Wherry.provision_with(host, "node.sh", settings, first: ["trap 'rm -f #{TOKEN_FILE}' EXIT"])
    host.vm.provision "proof", run: "always"
  end
end
