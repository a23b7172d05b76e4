"""Guides that another test runs, or that need more than a namespace.

tests/deploy and tests/embedding do the equivalent of most skipped steps, but do not read them from the pages.
"""

from guide import Guide


def two_tenants_tls(guide: Guide) -> None:
    guide.leave_to("tests/tests/operations/first_run.rs", "sh")


def home_assistant(guide: Guide) -> None:
    guide.leave_to("tests/home_assistant", "sh")


def embedding(guide: Guide) -> None:
    guide.skip("[dev-dependencies]", reason="needs a second build, with other features")
    guide.leave_to("tests/embedding/guide.rs", "rust")


def install(guide: Guide) -> None:
    guide.leave_to("tests/deploy/guest_guide.py", "sh")


def kubernetes(guide: Guide) -> None:
    reason = "needs a Kubernetes cluster"
    guide.skip("mode: cluster", "helm upgrade --install", reason=reason)
    guide.skip("token reset", "port-forward", "user create", reason=reason)
    guide.skip("enabled: true", "secretName", "init --print", "extraSecrets", "extraVolumes", reason=reason)
    guide.skip("mast restore", reason=reason)
    guide.skip("OnDelete", "delete pod", "wait --for", "helm upgrade", reason=reason)
