"""The sweep of outages: long runs that judge alerts and `status -all` by what is really down."""
