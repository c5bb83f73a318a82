# Two hosts, one cluster: `vagrant up`, then
#
#   vagrant ssh master -c 'sudo kubectl --kubeconfig /var/lib/wherry/admin.kubeconfig get nodes -o wide'
#
# They are provisioned by the scripts in scripts/provision, which run `wherry install` from the checkout.

NETWORK = "192.168.56".freeze
MASTER = { name: "master", address: "#{NETWORK}.11" }.freeze
NODE = { name: "node", address: "#{NETWORK}.12" }.freeze
PROJECT = "/opt/wherry".freeze
TOKEN = "out/join.token".freeze # the master's; the node needs it

# Vagrant wants every file that it is to copy to exist before it begins.
require "fileutils"
FileUtils.mkdir_p(File.dirname(TOKEN))
FileUtils.touch(TOKEN)

# The node joins a master that is there: one after the other, whatever the provider prefers.
ENV["VAGRANT_NO_PARALLEL"] = "yes"

Vagrant.configure("2") do |config|
  config.vm.box = "debian/bookworm64"
  config.vm.synced_folder ".", "/vagrant", disabled: true
  config.vm.synced_folder ".", PROJECT, type: "rsync",
    rsync__exclude: [".git/", ".venv/", ".vagrant/", "out/"]

  config.vm.provider "virtualbox" do |machine|
    machine.memory = 1536
    machine.cpus = 2
  end
  config.vm.provider "libvirt" do |machine|
    machine.memory = 1536
    machine.cpus = 2
  end

  config.vm.define MASTER[:name], primary: true do |host|
    host.vm.hostname = MASTER[:name]
    host.vm.network "private_network", ip: MASTER[:address]
    host.vm.provision "shell",
      inline: "bash #{PROJECT}/scripts/provision/master.sh",
      env: { "WHERRY_NAME" => MASTER[:name], "WHERRY_ADDRESS" => MASTER[:address] }
  end

  config.vm.define NODE[:name] do |host|
    host.vm.hostname = NODE[:name]
    host.vm.network "private_network", ip: NODE[:address]
    host.trigger.before [:up, :provision, :reload] do |trigger|
      trigger.info = "fetching the master's join token"
      trigger.ruby do |_env, _machine|
        token = `vagrant ssh #{MASTER[:name]} -c 'sudo cat /var/lib/wherry/join.token' 2>/dev/null`
        File.write(TOKEN, token, perm: 0o600) unless token.strip.empty?
        File.empty?(TOKEN) && raise("no join token: is the master up? (vagrant up master)")
      end
    end
    host.vm.provision "file", source: TOKEN, destination: "/tmp/join.token"
    host.vm.provision "shell",
      inline: "bash #{PROJECT}/scripts/provision/node.sh",
      env: {
        "WHERRY_NAME" => NODE[:name],
        "WHERRY_ADDRESS" => NODE[:address],
        "WHERRY_MASTER" => MASTER[:address],
        "WHERRY_TOKEN_FILE" => "/tmp/join.token"
      }
  end
end
