apiVersion: v2
name: raftline
description: A Raft-replicated key-value store that speaks the Redis protocol
version: 0.1.0
