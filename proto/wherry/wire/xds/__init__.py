"""Generated from discovery.proto: the messages of incremental xDS."""
