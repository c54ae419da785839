"""Ordinary uses of redis-cli and Traefik. They pass on redis-server too."""

import http.client
import socket
import subprocess
import unittest

import redis

from common import DEADLINE, HOST, PORT, URL, running, wait_until

CLI = ("redis-cli", "-u", URL)
client = redis.from_url(URL)


def cli(*arguments, **options):
    return subprocess.check_output(CLI + arguments, text=True, timeout=DEADLINE, **options)


def http_status(port, path):
    connection = http.client.HTTPConnection(HOST, port, timeout=DEADLINE)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    except ConnectionError:
        return None
    finally:
        connection.close()


class Programs(unittest.TestCase):
    def setUp(self):
        client.flushall()

    def test_redis_cli_bulk_modes(self):
        self.assertIn("errors: 0, replies: 2", cli("--pipe", input="SET a 12345\r\nRPUSH b x y\r\n"))
        self.assertEqual(sorted(cli("--scan").split()), ["a", "b"])
        self.assertIn("1 lists with 2 items", cli("--bigkeys"))
        self.assertIn("Sampled 2 keys", cli("--memkeys"))

    def test_redis_cli_leaves_database_0_alone(self):
        def in_database(number, *arguments):
            command = ("redis-cli", "-h", HOST, "-p", str(PORT), "-n", str(number), *arguments)
            return subprocess.check_output(command, text=True, timeout=DEADLINE, stderr=subprocess.STDOUT)

        client.set("keep", 0)
        self.assertIn("errors: 0, replies: 2", cli("--pipe", input="SELECT 1\r\nSET keep 1\r\n"))
        self.assertEqual(in_database(1, "GET", "keep"), "1\n")
        self.assertEqual(in_database(1, "FLUSHDB"), "OK\n")
        self.assertEqual((in_database(1, "DBSIZE"), client.get("keep")), ("0\n", b"0"))

    def test_redis_cli_monitor(self):
        with running(*CLI, "MONITOR", stdout=subprocess.PIPE) as monitor:
            self.assertEqual(monitor.stdout.readline(), "OK\n")
            client.auth("secret", "default")
            client.set("k", "a\nb")
            shown = [monitor.stdout.readline().strip().split("] ")[1] for _ in range(2)]
        self.assertEqual(shown, ['"AUTH" "(redacted)" "(redacted)"', r'"SET" "k" "a\nb"'])

    def test_traefik_reloads_its_routers(self):
        def router(name):
            prefix = f"traefik/http/routers/{name}"
            return {f"{prefix}/rule": f"Path(`/{name}`)", f"{prefix}/service": "ping@internal"}

        with socket.create_server((HOST, 0)) as unused:
            port = unused.getsockname()[1]
        client.mset(router("first"))
        options = (
            f"--entrypoints.web.address={HOST}:{port}",
            f"--providers.redis.endpoints={HOST}:{PORT}",
            "--providers.providersThrottleDuration=10ms",
            "--ping.manualRouting",
            "--ping.entryPoint=web",
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
        )
        with running("traefik", *options, stdout=subprocess.PIPE) as traefik:
            wait_until(lambda: http_status(port, "/first") == 200 and client.pubsub_numpat() == 1)
            client.mset(router("second"))
            wait_until(lambda: http_status(port, "/second") == 200)
            client.delete(*router("first"))
            wait_until(lambda: http_status(port, "/first") == 404)
            traefik.kill()
            self.assertNotIn("Provider error", traefik.stdout.read())


if __name__ == "__main__":
    unittest.main()
