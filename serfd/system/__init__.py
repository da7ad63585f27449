"""What serfd needs of the operating system and of other programs.

net/            sockets and the reactor; `Driver` connects the protocol to them
http/           an HTTP server and client
discovery/      mDNS
telemetry/      statsd and statsite
storage/        the files that serfd keeps
subprocesses/   the programs that it runs
handlers/       what scripts, jobs and generated files run
run_as/         the launcher, which runs those as another user
logs/           its log
permissions/    what a configuration needs from systemd and polkit
tasks           coroutines in the background, which any of these may use
timer, waiters  delayed calls and shared waits, likewise
"""
