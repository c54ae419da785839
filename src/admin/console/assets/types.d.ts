// The JSON of /events, as src/node/diagnostics/ defines it, and the types that the console derives from it.

interface ClusterView {
  cluster: string;
  observer: number | null;
  health: "healthy" | "degraded" | "leaderless" | "no_quorum";
  term: number;
  leader: number | null;
  members: ClusterMember[];
  proxies: { listed: ProxyView[]; unlisted: number };
  dev?: Condition[];
}

interface ProxyView {
  id: string | null;
  clients: number;
  connected_ms: number;
  nodes: number[];
}

interface ClusterMember {
  id: number;
  voter: boolean;
  peer: string;
  client: string;
  version: string | null;
  reachable: boolean;
  state: "up" | "isolated" | "no_quorum" | "unknown" | "down";
  view: MemberView | null;
}

interface Condition {
  id: number;
  running: boolean;
  paused: boolean;
  isolated: boolean;
  delayed: boolean;
  slowed: boolean;
}

interface MemberView {
  cluster_id?: string | null;
  at_ms: number;
  role: string;
  term: number;
  election_in_ms: number | null;
  election_timeout_ms: number;
  commit: number;
  applied: number;
  awaits_leader: boolean;
  durable: number;
  last_index: number;
  snapshot_index: number;
  tail: number[];
  keys: number;
  bytes: number;
  problems: string[];
  deletion?: string;
  resources: Resources;
  protection: Protection;
  feature_level?: number | null;
  max_feature_level?: number | null;
  shards?: ShardView[];
  peers: { id: number; link: Link | null; progress: Progress | null }[];
  history: { cursor: Cursor; events: RaftEvent[]; samples: Sample[]; messages: Traced[] };
}

interface Protection {
  failures_tolerated: number;
  delivery: string;
  eviction_policy: string | null;
  cache_databases: number[];
  read_mode: string;
  warnings?: string[];
}

interface ShardView {
  slots: string;
  state: "up" | "electing" | "failed" | "fenced";
  is_own: boolean;
  term: number;
  leader: string | null;
  members: string[];
  members_up: number;
  keys: number;
  bytes: number;
}

interface Resources {
  memory_bytes: number | null;
  memory_limit_bytes: number | null;
  memory?: { state: string; parts: [string, number][]; write_delay: string | null } | null;
  data_bytes: number;
  data_limit_bytes: number | null;
  disk_free_bytes: number | null;
  disk_total_bytes: number | null;
  disk_reserve_bytes: number;
  clients: number | null;
  clients_limit: number | null;
  open_files: number | null;
  open_files_limit: number | null;
  cpu_seconds: number | null;
  leases: number;
  lease_reads?: [outcome: string, count: number][];
  certificate_expires_ms: number | null;
  read_p99_us: number | null;
  busiest: { command: string; calls: number }[];
  window_ms: number;
}

interface Cursor {
  started_ms: number;
  events: number;
  samples: number;
  messages: number;
}

interface Link {
  state: "up" | "silent" | "down";
  silent_ms: number | null;
  rtt_us: number | null;
}

interface Progress {
  state: string;
  match_index: number;
  next_index: number;
  inflight: number;
  requests: { id: number; last_index: number }[];
}

interface RaftEvent {
  at_ms: number;
  term: number;
  kind: string;
  text: string;
}

interface Sample {
  at_ms: number;
  span_ms: number;
  reads: number;
  writes: number;
  commit: { p50_us: number; p99_us: number } | null;
  fsync: { p50_us: number; p99_us: number } | null;
  lag: number;
}

interface Traced {
  at_ms: number;
  from: number;
  to: number;
  name: string;
  rejected: boolean;
  append?: { id: number; last_index: number; match_before: number | null; match_after: number | null };
}

/** A response of /browse, as src/kv/state/browse.rs defines it. */
interface KeyPage {
  databases: [db: number, keys: number][];
  keys: KeySummary[];
  next: number[] | null;
}

interface KeySummary {
  key: string;
  kind: string;
  value: string;
  bytes: number;
  elements: number | null;
  revision: number;
  ttl_ms: number | null;
  lease: LeaseSummary | null;
}

interface LeaseSummary {
  id: number;
  ttl_ms: number;
  remaining_ms: number;
  keys: number;
}

/** An entry in one node's log. */
interface EntryId {
  node: number;
  index: number;
  term: number;
}

interface Member extends ClusterMember {
  /** The latest view that was received, and when. It outlives `view`. */
  known?: { view: MemberView; at: number };
  condition?: Condition;
  /** Its latest responses to AppendEntries in this term. */
  responses: Traced[];
}

/** The cluster at one moment. Times from here on are by the browser's clock. */
interface Frame extends ClusterView {
  at: number;
  members: Member[];
}

interface TimelineEvent extends RaftEvent {
  key: string;
  node: number;
  receivedAt: number;
}

interface Point {
  x: number;
  y: number;
}
