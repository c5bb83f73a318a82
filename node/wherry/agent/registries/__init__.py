"""Where a node gets images from, and as whom.

logins      which login of a Docker configuration is for which image
providers   logins from credential provider plugins
config      registries.yaml, and containerd's hosts.toml for it
node        keeps both up to date for the node
load        images from an archive, without a registry
"""
