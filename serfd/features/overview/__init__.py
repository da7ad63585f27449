"""What is wrong in the whole cluster, as `serfctl status -all` shows it."""
