<?php

// app/RaftlineConnection.php

namespace App;

use Predis\Command\CommandInterface;
use Predis\Connection\ConnectionException;
use Predis\Connection\StreamConnection;

// A node that is cut off names no master. Predis asks the next sentinel only after a connection error.
class RaftlineConnection extends StreamConnection
{
    public function executeCommand(CommandInterface $command)
    {
        $reply = parent::executeCommand($command);
        if ($reply === null && $command->getId() === 'SENTINEL') {
            throw new ConnectionException($this, 'This sentinel names no master');
        }
        return $reply;
    }
}
