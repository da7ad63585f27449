"""What the agent and serfctl both advise about hosts that stay down. This imports nothing."""

FLEET_REMEDY = 'if hosts vanish without leaving, set reconnect_timeout = "24h" on all members'
"""Follows the remedy of a missing member while any is kept beyond its reap."""
