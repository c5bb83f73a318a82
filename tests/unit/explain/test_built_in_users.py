"""A built-in controller is known by its ServiceAccount, and not by its namespace."""

from wherry.apiserver.access.authorization.default_roles import default_roles_and_bindings
from wherry.controllers.catalogue import CONTROLLERS
from wherry.explain.observe.built_in_users import is_built_in

SYSTEM = "system:serviceaccount:kube-system:"


def test_account_of_every_controller_is_built_in():
    subjects = (each for obj in default_roles_and_bindings() for each in obj.get("subjects", ()))
    accounts = {each["name"] for each in subjects if each["kind"] == "ServiceAccount"}
    accounts |= {each.service_account for each in CONTROLLERS if each.service_account}
    assert [name for name in accounts if not is_built_in(SYSTEM + name)] == []


def test_other_accounts_are_not_built_in():
    assert not is_built_in(f"{SYSTEM}admin-user")
    assert not is_built_in(f"{SYSTEM}sealed-secrets-controller")
    assert not is_built_in("system:serviceaccount:shop:job-controller")
