"""The list of the optional features, for the daemon and for members inside applications."""

from serfd.agent.feature import Feature
from serfd.features.failover.feature import FailoverFeature
from serfd.features.services.drain.feature import DrainFeature
from serfd.features.services.feature import ServicesFeature
from serfd.features.status.feature import StatusFeature

FEATURES: list[type[Feature]] = [
    ServicesFeature,
    DrainFeature,
    FailoverFeature,
    StatusFeature,
]
"""They are built from the top, and stop from the bottom."""
