"""The dashboard's views into running pods: logs, a shell, and CPU and memory charts."""
