"""Rolling deploys: jobs with `drain`, which each member runs in turn while it serves nothing."""
