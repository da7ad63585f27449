"""The lines in which `serfctl status` lists problems."""

from msgspec import to_builtins

from serfd.ctl.cluster_output import cluster_text, with_services
from serfd.features.status.feature import StatusFeature


def status_lines(cluster, part):
    results = []
    StatusFeature.of(part.agent._agent).overview.read().addCallback(results.append)
    cluster.run(2)
    text = cluster_text(with_services(to_builtins(results[0]), []))
    return [" ".join(line.split()) for line in text.splitlines()[1:]]
