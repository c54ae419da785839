<?php

// Start the worker with: php artisan queue:work redis --tries=5 --sleep=0

use Illuminate\Support\Facades\Queue;
use Illuminate\Support\Facades\Redis;

// In a service provider. Predis forgets each sentinel that fails, so start over after an error.
Queue::looping(function () {
    Redis::connection()->isConnected() || Redis::purge();
});

// In config/database.php and config/queue.php.
$sentinel = fn ($address) => "tcp://$address?timeout=1&read_write_timeout=1";
return [
    'database.redis' => [
        'client' => 'predis',
        'default' => [
            ...array_map($sentinel, explode(',', getenv('RAFTLINE_ADDR'))),
            'options' => [
                'replication' => 'sentinel',
                'service' => 'raftline',
                'connections' => ['tcp' => App\RaftlineConnection::class],
                'parameters' => ['timeout' => 1, 'read_write_timeout' => 5],
            ],
        ],
    ],
    'queue.connections.redis' => ['driver' => 'redis', 'queue' => 'default', 'retry_after' => 90, 'block_for' => 2],
];
