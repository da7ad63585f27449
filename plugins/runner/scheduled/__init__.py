"""Jobs that run by themselves: those with `every` or `cron`."""
