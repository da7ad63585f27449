"""Fixtures of serfctl's tests."""

from collections.abc import Callable

import pytest

from serfd.ctl import main as ctl


@pytest.fixture(autouse=True)
def no_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """The environment of the test run names no agent."""
    monkeypatch.delenv("SERF_RPC_ADDR", raising=False)
    monkeypatch.delenv("SERF_RPC_AUTH", raising=False)
    for file in ("CA", "CERT", "KEY"):
        monkeypatch.delenv(f"SERFD_RPC_TLS_{file}", raising=False)


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Callable[..., tuple[int, str, str]]:
    """A function that runs a command line and returns the exit status, stdout and stderr."""

    def run(*argv: str) -> tuple[int, str, str]:
        code = ctl.main(argv)
        out, err = capsys.readouterr()
        return code, out, err

    return run


@pytest.fixture
def as_serf(monkeypatch: pytest.MonkeyPatch) -> None:
    """The program runs by a link named `serf`."""
    monkeypatch.setattr("sys.argv", ["/usr/local/bin/serf"])
