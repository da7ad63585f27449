"""Reports packages of `serfctl plugin install` that were built for another serfd or Python."""

import logging

from serfd.base.installation import are_added_packages_outdated
from serfd.base.problems import NodeProblem, Report

_log = logging.getLogger("serfd.agent")


def report_outdated_packages(report: Report) -> None:
    """List that problem if it exists at the start. It stays, since the imported code does."""
    if are_added_packages_outdated():
        cause = (
            "the packages of `serfctl plugin install` were installed for another serfd or Python"
        )
        remedy = "as root, run serfctl plugin rebuild, and restart serfd"
        _log.warning("%s; %s", cause, remedy)
        report(NodeProblem("packages", cause, remedy, subject="added packages", may_pass=False))
