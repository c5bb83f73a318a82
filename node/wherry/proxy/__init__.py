"""The proxy: Services as rules of iptables or nftables."""
