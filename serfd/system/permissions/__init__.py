"""What a configuration needs beyond the packaged systemd unit, and how that is granted."""
