"""The command line of `serfctl deploys`."""


def test_stopping_a_service_without_a_name_is_refused(run, tmp_path):
    code, out, err = run("deploys", f"-rpc-addr=unix:{tmp_path}/none", "-stop", "")
    assert (code, out) == (1, "")
    assert err.startswith("-stop needs the name of a service.")
