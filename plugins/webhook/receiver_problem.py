"""The words for a receiver that refuses posts, or cannot be reached.

They name only the receiver's host, because the rest of the URL may be a secret.
"""

from serfd.hooks import HttpReply, NodeProblem

SEE_OTHER = (302, 303)
"""The redirects with which a receiver may point to the result of a post that it has handled."""
MOVED = (301, 307, 308)
"""The redirects that ask for the same post at another address."""


def problem_of(reply: HttpReply, plugin: str, host: str) -> NodeProblem:
    """Return the problem that `status` lists while posts wait for the receiver."""
    cause = f"{plugin}: {host} does not accept posts ({reply.problem})"
    return NodeProblem("webhook", cause, remedy_for(reply, plugin), subject=plugin)


def remedy_for(reply: HttpReply, plugin: str) -> str:
    """Return what an operator can do about a failed attempt."""
    if "CERTIFICATE_VERIFY_FAILED" in reply.problem:
        return _certificate_remedy(reply.problem, plugin)
    if reply.is_retryable:
        return "check that the receiver runs, and that this machine can reach it"
    if reply.status in SEE_OTHER:
        return (
            f"serfd follows no redirect; if the posts do arrive, set also_accepted = "
            f"[{reply.status}] in [plugins.{plugin}], and otherwise fix url"
        )
    if reply.status in MOVED:
        return f"serfd follows no redirect; set url in [plugins.{plugin}] to its target"
    return f"check url, headers, and format or body in [plugins.{plugin}]"


def _certificate_remedy(problem: str, plugin: str) -> str:
    """Return the remedy for OpenSSL's reason to reject the receiver's certificate."""
    if "expired" in problem or "not yet valid" in problem:
        return "renew the receiver's certificate, unless this machine's clock is wrong"
    if "mismatch" in problem:
        return f"set url in [plugins.{plugin}] to a host that the receiver's certificate names"
    return f"set ca_file in [plugins.{plugin}] to the certificate of the receiver's authority"
