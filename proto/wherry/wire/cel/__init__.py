"""Generated from syntax.proto: the syntax tree of a CEL expression."""
