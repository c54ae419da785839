"""Sends tasks through taskiq's stream broker until the input ends. Every accepted task must run exactly once."""

import asyncio

from redis.asyncio import from_url
from taskiq.receiver import Receiver
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

from common import DEADLINE, URL, end_of_input

broker = RedisStreamBroker(URL, maxlen=10_000).with_result_backend(RedisAsyncResultBackend(URL))
client = from_url(URL)
ran = []


@broker.task
async def double(number):
    ran.append(number)
    await client.incr("taskiq-ran")
    return 2 * number


async def produce():
    ended, tasks = end_of_input(), []
    while not ended.is_set():
        tasks.append(await double.kiq(len(tasks)))
        await asyncio.sleep(0.02)
    async with asyncio.timeout(DEADLINE):
        for number, task in enumerate(tasks):
            assert (await task.wait_result(check_interval=0.02)).return_value == 2 * number
        while (await client.xpending("taskiq", "taskiq"))["pending"] > 0:
            await asyncio.sleep(0.02)
    assert sorted(ran) == list(range(len(tasks))), ran


async def main():
    await broker.startup()
    # Unlike `taskiq worker`, this does not restart after an error, so none is hidden.
    finish = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        group.create_task(Receiver(broker, max_async_tasks=8, run_startup=False).listen(finish))
        await produce()
        finish.set()


asyncio.run(main())
