"""Popular libraries and TLS, in a plugin that a reload adds to a daemon without plugins."""

import signal
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.certificates import Authority
from tests.end_to_end.processes import toml, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

FETCHER = """
import asyncio, ssl
import aiohttp, httpx, requests
from aiohttp import web
from twisted.internet.protocol import ClientCreator, Protocol
from twisted.internet.ssl import CertificateOptions
from serfd.hooks import hookimpl

URL, CA = f"https://localhost:{PORT}/", "authority.crt"
trust = ssl.create_default_context(cafile=CA)

async def with_httpx():
    async with httpx.AsyncClient(verify=trust, trust_env=False, timeout=30) as client:
        return (await client.get(URL + "httpx")).text

async def with_aiohttp():
    async with aiohttp.ClientSession() as session:
        return await (await session.get(URL + "aiohttp", ssl=trust)).text()

def with_requests():
    with requests.Session() as session:
        session.trust_env = False
        return session.get(URL + "requests", verify=CA).text

async def with_twisted(agent, how):
    creator, reader = ClientCreator(agent.reactor, Protocol), asyncio.StreamReader()
    if how == "connectSSL":
        client = await creator.connectSSL("127.0.0.1", PORT, CertificateOptions())
    else:
        client = await creator.connectTCP("127.0.0.1", PORT)
        client.transport.startTLS(CertificateOptions())
    client.dataReceived, client.connectionLost = reader.feed_data, lambda _: reader.feed_eof()
    client.transport.write(f"GET /{how} HTTP/1.0\\r\\n\\r\\n".encode())
    return (await reader.read()).split()[-1].decode()

async def with_program():
    program = await asyncio.create_subprocess_exec("printf", "/printf", stdout=-1)
    return (await program.communicate())[0].decode()

async def with_aiohttp_server(agent):
    async def handle(request):
        await agent.sleep(0.01)
        return web.Response(text=await agent.in_thread(str, request.path))
    runner = web.ServerRunner(web.Server(handle))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    async with aiohttp.ClientSession() as session:
        text = await (await session.get("http://%s:%d/server" % runner.addresses[0])).text()
    await runner.cleanup()
    return text

@hookimpl
async def start(agent):
    found = await asyncio.gather(
        with_httpx(), with_aiohttp(), asyncio.to_thread(with_requests),
        with_twisted(agent, "connectSSL"), with_twisted(agent, "startTLS"), with_program(),
        with_aiohttp_server(agent),
    )
    agent.logger.info("got %s%s", "".join(found), with_requests())
"""


class PathEcho(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", str(len(self.path)))
        self.end_headers()
        self.wfile.write(self.path.encode())


@pytest.fixture
def https_port(tmp_path):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*Authority(tmp_path).sign("server", "localhost"))
    with ThreadingHTTPServer(("127.0.0.1", 0), PathEcho) as server:
        server.socket = context.wrap_socket(
            server.socket, server_side=True, do_handshake_on_connect=False
        )
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        yield server.server_port
        server.shutdown()


@pytest.mark.parametrize("own_process", [False, True])
def test_httpx_aiohttp_requests_and_twisted_use_tls(agents, tmp_path, https_port, own_process):
    agent = agents.start("serfd", "n1", config={"log_level": "INFO"})
    with open(f"/proc/{agent.pid}/maps") as maps:
        assert "libssl" not in maps.read()
    (tmp_path / "fetcher.py").write_text(f"PORT = {https_port}{FETCHER}")
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"fetcher": {"own_process": own_process}}}
    (tmp_path / "n1.toml").write_text(toml(config))
    agent.signal(signal.SIGHUP)
    until("the reload ends", lambda: "Reload complete" in agent.log() or "[ERR]" in agent.log())
    assert "got /httpx/aiohttp/requests/connectSSL/startTLS/printf/server/requests" in agent.log()
    assert "[ERR]" not in agent.log()
