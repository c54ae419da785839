"""Ordinary uses of Python libraries. They pass on redis-server too."""

import os
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import django.conf
import django_redis.cache
import limits
import redis
import redis_lock
import walrus
from apscheduler.jobstores.redis import RedisJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery
from celery.contrib.testing.worker import start_worker
from django.core.cache.backends.redis import RedisCache
from dynaconf import Dynaconf
from dynaconf.loaders import redis_loader

from common import DEADLINE, HOST, PORT, URL, URL_1, wait_until

client = redis.from_url(URL)
job_ran = threading.Event()


def job():
    job_ran.set()


class Libraries(unittest.TestCase):
    def setUp(self):
        client.flushall()

    def test_redis_py_lock(self):
        with client.lock("job", timeout=300) as lock:
            self.assertFalse(client.lock("job").acquire(blocking=False))
            lock.extend(600)
            self.assertGreater(client.ttl("job"), 600)
        self.assertEqual(client.exists("job"), 0)

    def test_redis_py_tooling(self):
        for protocol in (2, 3):
            with self.subTest(protocol), redis.from_url(URL, protocol=protocol) as other:
                self.assertEqual(other.client_info()["cmd"], "client|info")
                self.assertTrue(other.function_flush())
                _, keys, info, config = other.pipeline().set("a", 1).keys().info().config_get("timeout").execute()
                self.assertEqual((keys, info["loading"], config), ([b"a"], 0, {"timeout": "0"}))
                self.assertEqual(other.eval("return redis.call('scan', 0, 'match', 'a*')", 0), [b"0", [b"a"]])

    def test_redis_py_sends_a_pipeline_with_a_large_value_once(self):
        # Unlike from_url, the constructor makes a client that resends after a lost connection.
        with redis.Redis(host=HOST, port=PORT) as resending:
            value = b"x" * 20_000_000
            self.assertEqual(resending.pipeline(transaction=False).incr("n").set("big", value).execute(), [1, True])
            self.assertEqual(resending.get("n"), b"1")
            self.assertTrue(resending.get("big") == value)

    def test_python_redis_lock_wakes_a_waiter(self):
        holder, waiter = (redis_lock.Lock(client, "job", expire=300) for _ in range(2))
        self.assertTrue(holder.acquire())
        with ThreadPoolExecutor() as pool:
            acquired = pool.submit(waiter.acquire, timeout=DEADLINE)
            wait_until(lambda: client.info()["blocked_clients"] == 1)
            holder.extend(600)
            holder.release()
            self.assertTrue(acquired.result(DEADLINE / 2))
        self.assertEqual(holder.get_owner_id(), waiter.id)

    def test_python_redis_lock_renews_itself(self):
        with redis_lock.Lock(client, "job", expire=1, auto_renewal=True):
            # Only a renewal shortens this TTL again.
            client.expire("lock:job", 600)
            wait_until(lambda: 0 < client.pttl("lock:job") <= 1000)

    def test_limits(self):
        storage, limit = limits.storage.storage_from_string(URL), limits.parse("2/hour")
        for name in ("fixed-window", "sliding-window-counter", "moving-window"):
            with self.subTest(name):
                limiter = limits.strategies.STRATEGIES[name](storage)
                self.assertEqual([limiter.hit(limit, name) for _ in range(3)], [True, True, False])
                self.assertEqual(limiter.get_window_stats(limit, name).remaining, 0)
                self.assertEqual(storage.reset(), 1)

    def test_walrus_bloom_filter(self):
        seen = walrus.Database.from_url(URL).bloom_filter("seen")
        seen.add("a")
        self.assertEqual(("a" in seen, "b" in seen), (True, False))

    def test_walrus_hyperloglog(self):
        database = walrus.Database.from_url(URL)
        monday, tuesday = database.HyperLogLog("monday"), database.HyperLogLog("tuesday")
        monday.add("a", "b", "a")
        tuesday.add("b", "c")
        self.assertEqual((len(monday), len(monday.merge("week", tuesday))), (2, 3))

    def test_dynaconf(self):
        def load():
            return Dynaconf(redis={"host": HOST, "port": PORT, "decode_responses": True})

        with mock.patch.dict(os.environ, REDIS_ENABLED_FOR_DYNACONF="true"):
            redis_loader.write(load(), color="blue")
            self.assertEqual(load().get("color"), "blue")
            redis_loader.delete(load(), "color")
            self.assertIsNone(load().get("color"))

    def test_apscheduler(self):
        scheduler = BackgroundScheduler(jobstores={"default": RedisJobStore(host=HOST, port=PORT)}, timezone="UTC")
        scheduler.start()
        self.addCleanup(scheduler.shutdown)
        scheduler.add_job(job, "interval", hours=1, id="hourly")
        scheduler.add_job(job, misfire_grace_time=None)
        self.assertTrue(job_ran.wait(DEADLINE))
        wait_until(lambda: [stored.id for stored in scheduler.get_jobs()] == ["hourly"])

    def test_celery(self):
        with Celery(broker=URL, backend=URL) as app:

            @app.task
            def multiply(value, factor):
                return value * factor

            with start_worker(app, perform_ping_check=False, shutdown_timeout=DEADLINE):
                self.assertTrue(multiply.delay("x", 1_500_000).get(DEADLINE) == "x" * 1_500_000)
                self.assertTrue(multiply.delay("y" * 800_000, 1).get(DEADLINE) == "y" * 800_000)
                self.assertEqual(multiply.delay(21, 2).get(DEADLINE), 42)
                self.assertEqual(len(app.control.ping(timeout=DEADLINE, limit=1)), 1)

    def test_a_buffer_of_a_million_elements_is_returned_and_deleted(self):
        for _ in range(10):
            client.rpush("buffer", *range(100_000))
        elements, deleted = client.pipeline().lrange("buffer", 0, -1).delete("buffer").execute()
        self.assertEqual((len(elements), deleted), (1_000_000, 1))

    def test_django_cache(self):
        cache = RedisCache(URL, {})
        cache.set_many({"a": 1, "b": [2]})
        self.assertEqual((cache.add("a", 5), cache.incr("a"), cache.touch("b", 600)), (False, 2, True))
        self.assertEqual(cache.get_many(["a", "b"]), {"a": 2, "b": [2]})
        cache.clear()
        self.assertIsNone(cache.get("a"))

    def test_django_redis_in_database_1(self):
        django.conf.settings.configure()
        cache = django_redis.cache.RedisCache(URL_1, {})
        client.set("job", "queued")
        cache.set_many({"a": 1, "b": [2]})
        self.assertEqual(cache.get_many(["a", "b"]), {"a": 1, "b": [2]})
        self.assertEqual(client.keys(), [b"job"])
        cache.clear()
        self.assertEqual((cache.get("a"), client.get("job")), (None, b"queued"))


if __name__ == "__main__":
    unittest.main()
