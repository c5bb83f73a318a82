# Two hosts, one cluster. `vagrant up` installs this checkout on both with the scripts in scripts/provision,
# proves that pods reach each other across them, and writes a kubeconfig for the host:
#
#   kubectl --kubeconfig .vagrant/admin.kubeconfig get nodes
#
# It reads WHERRY_BOX, WHERRY_MIRROR and WHERRY_TIMEOUT; see docs/vagrant.md.

require "fileutils"
require "shellwords"

NETWORK = "192.168.56".freeze
MASTER = { name: "master", address: "#{NETWORK}.11" }.freeze
NODE = { name: "node", address: "#{NETWORK}.12" }.freeze
BOX = ENV["WHERRY_BOX"].to_s.empty? ? "debian/bookworm64" : ENV["WHERRY_BOX"]

# Paths in the guests.
PROJECT = "/opt/wherry".freeze
DATA_DIR = "/var/lib/wherry".freeze
TOKEN_FILE = "/run/wherry-join.token".freeze

# The node needs a provisioned master, also with a provider that starts machines in parallel.
ENV["VAGRANT_NO_PARALLEL"] = "yes"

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
  def command(script, settings = {})
    settings = ENV.slice("WHERRY_MIRROR", "WHERRY_TIMEOUT").merge(settings)
    variables = settings.map { |name, value| "#{name}=#{value.shellescape}" }
    "#{variables.join(' ')} bash #{PROJECT}/scripts/provision/#{script}"
  end

  # A file of a machine's data directory; empty if it is missing.
  def read(machine, name)
    path = "#{DATA_DIR}/#{name}"
    text = +""
    machine.communicate.sudo("if [ -e #{path} ]; then cat #{path}; fi") do |stream, data|
      text << data if stream == :stdout
    end
    text
  end

  def running_master(node)
    master = node.env.machine(MASTER[:name].to_sym, node.provider_name)
    master if master.state.id == :running
  end

  def require_master(node)
    running_master(node) or raise Error, "The node cannot join, because the master is not running. Run `vagrant up`."
  end

  def kubeconfig(env)
    env.local_data_path.join("admin.kubeconfig")
  end

  # .gitattributes does not convert the files of a clone that is older than it.
  def check_line_endings(env)
    scripts = Dir.glob("scripts/{env,packages,provision/*.sh}", base: env.root_path)
    script = scripts.find { |name| env.root_path.join(name).binread.include?("\r\n") }
    raise Error, "#{script} has Windows' line endings, so the guests cannot run it. Make a new clone." if script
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
      token = Wherry.read(Wherry.require_master(machine), "join.token").strip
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
      command = "#{Wherry.command('proof.sh')} #{MASTER[:name]} #{NODE[:name]}"
      output = +""
      status = master.communicate.sudo(command, error_check: false) { |_stream, data| output << data }
      machine.ui.detail(output.strip)
      raise Error, "The proof has failed; the lines above say why." unless status.zero?
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "wherry"
    provisioner(:kubeconfig) { CopyKubeconfig }
    provisioner(:join_token) { CopyToken }
    provisioner(:proof) { ProveNetwork }
  end
end

Vagrant.configure("2") do |config|
  config.vm.box = BOX
  config.vm.synced_folder ".", "/vagrant", disabled: true
  config.vm.synced_folder ".", PROJECT, type: "rsync",
    rsync__exclude: [".git/", ".venv/", ".vagrant/", "out/"]

  %w[virtualbox libvirt].each do |provider|
    config.vm.provider provider do |machine|
      machine.memory = 1536
      machine.cpus = 2
    end
  end

  config.trigger.before :up, :provision, name: "check line endings" do |trigger|
    trigger.ruby { |env, _machine| Wherry.check_line_endings(env) }
  end

  config.vm.define MASTER[:name], primary: true do |host|
    host.vm.hostname = MASTER[:name]
    host.vm.network "private_network", ip: MASTER[:address]
    settings = { "WHERRY_NAME" => MASTER[:name], "WHERRY_ADDRESS" => MASTER[:address], "WHERRY_HIDE_TOKEN" => "1" }
    host.vm.provision "shell", inline: Wherry.command("master.sh", settings)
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
    host.vm.provision "shell", inline: "trap 'rm -f #{TOKEN_FILE}' EXIT; #{Wherry.command('node.sh', settings)}"
    host.vm.provision "proof", run: "always"
  end
end
