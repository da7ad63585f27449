"""Lets a simulated member without plugins behave as a real Serf agent does."""

from serfd.protocol.wire.serf_messages import after_tags


def acks_only(cluster, name):
    """Let a member answer ballots and questions like any ping."""
    memberlist = cluster.simulation.processes[name].node.memberlist
    memberlist.votes.answer = memberlist.questions.received = memberlist.prober.answer_ping


def as_serf_agent(cluster, name):
    """Also take the trailer off its tags; a later change of the tags brings that back."""
    acks_only(cluster, name)
    node = cluster.simulation.processes[name].node
    tags = node.layer.tags
    tags.meta = tags.meta.removesuffix(after_tags(tags.meta))
    node.memberlist.update_meta(None)
    cluster.run(1)
