"""What a plugin may use: the hooks in `specs.py`, and the agent in `plugin_agent.py`.

The other modules carry out the agent's methods. Plugins import all of it from `serfd.hooks`.

Terms:

- A *question* goes straight to one member, and is repeated until its answer comes. Its *topic*
  names its kind, and has the encodings.
- A *drain* puts service instances into maintenance, and waits until every *reader*, such as a
  plugin that configures a load balancer, has applied that.
"""
