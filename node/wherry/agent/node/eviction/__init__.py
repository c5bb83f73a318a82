"""Node-pressure eviction: `thresholds` says when, `victims` says which pod, `evictor` acts."""
