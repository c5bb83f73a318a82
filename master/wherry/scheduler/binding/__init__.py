"""The writes that follow a decision: bindings, conditions and evictions."""
