"""What a tool that stays open needs of `RestApi`: logs, terminals, and another API server."""
