# Two providers for tests. host.py installs this file as the Vagrantfile of VAGRANT_HOME.
#
#   systems   The empty systems of support/systems, with Vagrant's own ssh and rsync.
#   folders   A machine is a folder, which a mount namespace shows as /var/lib, /opt, /run and /tmp.
#             The rest is the host's, so it is only for stubs of the provisioning scripts.
#
# Neither boots from the box, or uses the memory limit or Vagrant's configuration of networks.

require "fileutils"
require "open3"

module TestProviders
  # A step of an action. It calls the provider's `start`, `stop` or `destroy`, and records the state.
  class Change
    def initialize(app, _env, verb)
      @app = app
      @verb = verb
    end

    def call(env)
      machine = env[:machine]
      machine.provider.public_send(@verb)
      machine.data_dir.join("state").write(@verb == :start ? "running" : "poweroff")
      machine.id = @verb == :destroy ? nil : machine.name.to_s
      @app.call(env)
    end
  end

  class Provider < Vagrant.plugin("2", :provider)
    include Vagrant::Action::Builtin

    def initialize(machine)
      @machine = machine
    end

    def state
      name = @machine.id ? @machine.data_dir.join("state").read : "not_created"
      Vagrant::MachineState.new(name.to_sym, name.tr("_", " "), "")
    end

    def ssh_info
      { host: @machine.config.vm.networks.to_h.fetch(:private_network)[:ip], port: 22 } if state.id == :running
    end

    def action(name)
      steps = action_steps(name) or return
      [ConfigValidate, *steps].each_with_object(Vagrant::Action::Builder.new) { |step, builder| builder.use(*step) }
    end

    private

    def action_steps(name)
      case [name, state.id]
      in [:up | :provision, :running] then [Provision]
      in [:up, _] | [:reload, :poweroff] then boot_steps
      in [:reload, :running] then [[Change, :stop], *boot_steps]
      in [:halt, :running] then [[Change, :stop]]
      in [:destroy, :running | :poweroff] then [[Change, :destroy]]
      in [:ssh, _] then [SSHExec]
      in [:ssh_run, _] then [SSHRun]
      in [:provision | :reload | :halt | :destroy, _] then []
      else nil
      end
    end
  end

  class Systems < Provider
    %w[start stop destroy].each do |verb|
      define_method(verb) do
        system(ENV.fetch("SITE_PYTHON"), "-m", "support.vagrant.guest", ENV.fetch("SITE"), @machine.name.to_s, verb,
          in: File::NULL, exception: true)
      end
    end

    def boot_steps = [Provision, SyncedFolders, SetHostname, [Change, :start], WaitForCommunicator]
  end

  class Folders < Provider
    MOUNTS = %w[opt run var/lib tmp].freeze

    def root = @machine.env.home_path.join("guests", @machine.name.to_s)
    def boot_steps = [HandleBox, Provision, [Change, :start]]
    def stop = nil
    def destroy = root.rmtree

    def start
      MOUNTS.each { |folder| root.join(folder).mkpath }
      root.join("box").write(@machine.box.directory.to_s)
      @machine.config.vm.synced_folders.each_value do |folder|
        FileUtils.cp_r("#{@machine.env.root_path}/#{folder[:hostpath]}/.", "#{root}#{folder[:guestpath]}") unless folder[:disabled]
      end
    end
  end

  class FolderCommunicator < Vagrant.plugin("2", :communicator)
    def initialize(machine)
      @root = machine.provider.root
    end

    def ready? = true
    def upload(from, to) = FileUtils.cp(from, "#{@root}#{to}")

    def execute(command, options = {})
      mounts = Folders::MOUNTS.map { |folder| "mount --no-mtab --no-canonicalize --bind #{folder} /#{folder}; " }.join
      output, errors, status = Open3.capture3({ "PATH" => "/usr/bin:/bin" },
        "unshare", "--mount", "--net", "sh", "-ec", "#{mounts}exec bash",
        stdin_data: command, chdir: @root, unsetenv_others: true)
      { stdout: output, stderr: errors }.each { |stream, data| yield stream, data } if block_given?
      raise Vagrant::Errors::VagrantError, :ssh_bad_exit_status_muted if options.fetch(:error_check, true) && !status.success?

      status.exitstatus
    end
    alias sudo execute
  end

  class Plugin < Vagrant.plugin("2")
    name "test providers"
    # Parallel like libvirt's provider, so that the Vagrantfile has to prevent it.
    provider(:systems, box_optional: true, parallel: true) { Systems }
    provider(:folders, box_optional: true, parallel: true) { Folders }
    communicator(:folder) { FolderCommunicator }
  end
end

Vagrant.configure("2") do |config|
  config.vm.provider("folders") { |_provider, override| override.vm.communicator = :folder }
  config.vm.provider("systems") { |_provider, override| override.ssh.private_key_path = ENV["SITE_KEY"] }
end
