"""What runs in the pods: logs, a shell, CPU and memory."""
