"""The controller for k3s' HelmChart and HelmChartConfig (ADR 123, docs/helm.md).

master.py             watches, and queues HelmCharts
reconciler.py         one pass: reads as the chart's ServiceAccount (service_account_client.py),
                      asks next_operation.py, acts
inputs.py             HelmChart, HelmChartConfig and Secrets -> helm's files and arguments
operations.py         install, upgrade, rollback, uninstall
api_server_choice.py  chooses helm's API server, and ends a run that has lost it
release_readiness.py  reads a release's objects, which readiness.py judges
release_records.py    helm's records of a release
helm_cli.py           runs helm in an empty root directory (wherry.system.jail)
"""
