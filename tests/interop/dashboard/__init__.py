"""The dashboard in a real browser, Debian's Chromium, served by real daemons."""
