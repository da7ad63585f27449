"""No part of a variable's value is taken for the program of a command line."""

import pytest

from serfd.config.redaction import program_of


@pytest.mark.parametrize(
    "value",
    ["${AUTH:-Bearer s3cr3t-t0ken}", '"$(echo "Bearer s3cr3t-t0ken")"', '"${A:-"my s3cr3t"}"'],
)
def test_a_substitution_with_spaces_stays_part_of_its_assignment(value):
    assert program_of(f"AUTH={value} notify --all") == "notify"
