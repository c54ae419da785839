// bullmq.cjs: the options of Queue and Worker
const { RAFTLINE_ADDR, RAFTLINE_CA, RAFTLINE_USER: username, RAFTLINE_PASSWORD: password } = process.env;
const nodes = RAFTLINE_ADDR.split(",").map((address) => address.split(":"));
const tls = RAFTLINE_CA ? { ca: require("node:fs").readFileSync(RAFTLINE_CA) } : undefined;
module.exports = {
  connection: {
    sentinels: nodes.map(([host, port]) => ({ host, port: Number(port) })),
    name: "raftline",
    ...{ username, password, sentinelUsername: username, sentinelPassword: password },
    ...{ tls, sentinelTLS: tls, enableTLSForSentinelMode: Boolean(tls) },
    connectTimeout: 1000,
    sentinelCommandTimeout: 1000,
    socketTimeout: 5000,
    failoverDetector: true, // with the next option, it leaves a dead leader as soon as another node leads
    disconnectTimeout: 100,
  },
  drainDelay: 2, // the blocking wait must end before the socket timeout
  maxStalledCount: 5, // each lost reply can stall a job
};
