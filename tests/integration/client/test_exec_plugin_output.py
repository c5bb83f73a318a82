"""What an exec plugin may print."""

import asyncio

import pytest

from wherry.api.errors import ConfigError
from wherry.client.credentials import EXEC_VERSIONS, ExecPlugin

YAML = f"""apiVersion: {EXEC_VERSIONS[0]}
kind: ExecCredential
status:
  token: secret
  expirationTimestamp: 2099-01-01T00:00:00Z
"""


def credential(output):
    plugin = ExecPlugin(command=["/bin/echo", output], api_version=EXEC_VERSIONS[0], environment={})
    return asyncio.run(plugin.get())


@pytest.mark.parametrize("output", [YAML, f"---\n{YAML}", "\ufeff" + YAML.replace("\n", "\r\n")])
def test_yaml_is_read_as_kubectl_does(output):
    assert credential(output).authorization == "Bearer secret"


@pytest.mark.parametrize("output", ["", "secret", "status: [secret", '{"status": secret'])
def test_other_output_is_refused_and_not_shown(output):
    with pytest.raises(ConfigError, match="printed no ExecCredential") as caught:
        credential(output)
    assert "secret" not in str(caught.value)
