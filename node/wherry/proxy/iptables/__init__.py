"""`--proxy-mode iptables`."""
