"""Tells operators and plugins what is wrong in the cluster.

overview/       asks all members for their problems, deploys and outcomes of events
problem_feed/   brings all members' problems to plugins, for alerts
doctor/         tests the network
"""
