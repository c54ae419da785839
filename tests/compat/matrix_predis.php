<?php

// Predis in the failover matrix, with the arguments of matrix.php. One client serves the whole run, as in a queue
// worker, so a sentinel that Predis has dropped from its list stays dropped.

declare(strict_types=1);

error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/autoload.php';

[, , $mode, $queue, $activity] = $argv;
$nodes = array_map(fn ($node) => "tcp://$node", explode(',', getenv('NODES')));
$report = fn (string $outcome, mixed $detail) => print "$activity $outcome $detail\n";
$client = $mode === 'sentinel'
    ? new Predis\Client($nodes, ['replication' => 'sentinel', 'service' => getenv('SERVICE')])
    : new Predis\Client($nodes[0]);

$listen = static function () use ($client, $mode, $report): void {
    // Predis subscribes only on a single connection, and only a command makes it look for the master again.
    $client->incrby('round', 0);
    $master = $mode === 'sentinel' ? $client->getClientFor('master') : $client;
    foreach ($master->pubSubLoop(['subscribe' => 'rounds']) as $event) {
        if ($event->kind === 'message') {
            $report('ok', $event->payload);
        }
    }
};

while (true) {
    try {
        match ($activity) {
            'request' => $report('ok', $client->incrby('round', 0)),
            'message' => $listen(),
            'pop' => $report('ok', $client->blpop([$queue], 0)[1]),
        };
    } catch (Predis\PredisException $error) {
        // Predis makes up this error reply when a sentinel names no master.
        $isReply = $error instanceof Predis\Response\ServerException
            && $error->getMessage() !== 'ERR No such master with that name';
        $report($isReply ? 'rejected' : 'lost', $error->getMessage());
    }
    usleep(100_000);
}
