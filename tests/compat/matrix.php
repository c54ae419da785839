<?php

// phpredis in the failover matrix. matrix.rs describes the protocol. PHP has no threads, so a fourth argument names
// the one activity of this process.

declare(strict_types=1);

[, , $mode, $queue, $activity] = $argv;
$nodes = array_map(fn ($node) => explode(':', $node), explode(',', getenv('NODES')));
$pause = fn () => usleep(100_000);
$report = fn (string $outcome, mixed $detail) => print "$activity $outcome $detail\n";

// phpredis leaves it to the application to ask each sentinel in turn.
$discover = static function () use ($nodes): array {
    foreach ($nodes as [$host, $port]) {
        try {
            // It has the fault that is described below, but no OPT_MAX_RETRIES. The last argument is the read timeout.
            $sentinel = new RedisSentinel($host, (int) $port, 0, null, 0, 2);
            $leader = $sentinel->getMasterAddrByName(getenv('SERVICE'));
        } catch (RedisException) {
            continue;
        }
        if ($leader) {
            return $leader;
        }
    }
    throw new RedisException('no sentinel names a master');
};

while (true) {
    try {
        [$host, $port] = $mode === 'sentinel' ? $discover() : $nodes[0];
        $client = new Redis();
        $client->connect($host, (int) $port);
        if ($mode === 'sentinel') {
            // Before version 6, it can reconnect after it has sent a request, and then waits a minute for the reply.
            $client->setOption(Redis::OPT_MAX_RETRIES, 0);
        }
        while (true) {
            $round = match ($activity) {
                'request' => $client->incrBy('round', 0),
                'message' => $client->subscribe(['rounds'], fn ($client, $channel, $round) => $report('ok', $round)),
                'pop' => $client->blPop([$queue], 0)[1] ?? false,
            };
            if ($round === false) {
                throw new RedisException($client->getLastError() ?? 'no reply');
            }
            $report('ok', $round);
            if ($activity === 'request') {
                $pause();
            }
        }
    } catch (RedisException $error) {
        // There is one exception class. An error reply starts with its code.
        $report(preg_match('/^[A-Z]{3,} /', $error->getMessage()) ? 'rejected' : 'lost', $error->getMessage());
        $pause();
    }
}
