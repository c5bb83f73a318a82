"""The kubectl-like client; import its names from `wherry.client`.

    blocking.Client --thread--> asynchronous.AsyncClient --> grpc_connection, or connection (REST)

`manifests` reads what `apply` is given, `wait` judges conditions, and `watch` resumes watches. The
test kit's `Client` is the blocking one over REST.
"""
