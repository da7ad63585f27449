"""Standard files that are closed, full, or without a reader."""

import pytest

from tests.redirections import python


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_a_closed_descriptor_is_not_reused(closed, tmp_path):
    code = f"""
with open({str(tmp_path / "seen")!r}, "w") as file:
    print("out"); print("err", file=sys.stderr); sys.stdin.read()
    file.write(f"{{file.fileno() > 2}} {{[os.fstat(number).st_mode > 0 for number in range(3)]}}")
"""
    done = python(code, closed)
    assert done.returncode == 0
    assert (tmp_path / "seen").read_text() == "True [True, True, True]"


def test_other_inherited_files_are_not_passed_on_to_child_processes():
    code = """
standard_files.pass_on_no_others()
print([os.get_inheritable(number) for number in (0, 1, 2, 7)])
"""
    assert python(code, "7<&0").stdout == b"[True, True, True, False]\n"


@pytest.mark.parametrize(
    ("output", "status", "reported"),
    [(">/dev/full", 1, b"it: cannot write output: No space left on device\n")],
)
def test_failing_output_is_reported_once(output, status, reported):
    code = """
try:
    print("x", flush=True)
except OSError as error:
    sys.exit(standard_files.output_failed("it", error))
"""
    done = python(code, output)
    assert (done.returncode, done.stderr) == (status, reported)
