"""The HTTP server and client that checks and plugins share."""
