"""Authorization: the Node authorizer, RBAC and the default roles."""
