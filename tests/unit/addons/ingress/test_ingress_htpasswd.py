"""A password file that cannot be used names its line and the reason, and quotes nothing."""

import base64

import pytest

from wherry.addons.ingress.secret_parsing import parse_htpasswd
from wherry.addons.ingress.views import SecretData

SHA = "{SHA}" + "a" * 27 + "="


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (f"hunter2 smith:{SHA}", "no spaces"),
        ("hunter2", "is not NAME:HASH"),
        ("hunter2:$2a$10$" + "a" * 53, "cost 10, and the maximum is 8"),
        ("bob:{PLAIN}hunter2", "needs the default hash"),
    ],
)
def test_unusable_line_is_named_with_its_reason(line, reason):
    auth = base64.b64encode(f"# users\r\nann:{SHA}\r\n{line}\r\n".encode()).decode()
    with pytest.raises(ValueError, match=f"^line 3 of the key auth .*{reason}") as refused:
        parse_htpasswd(SecretData(auth=auth))
    assert "hunter2" not in str(refused.value)
