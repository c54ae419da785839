// bullmq.cjs: the options of Queue and Worker
const nodes = process.env.RAFTLINE_ADDR.split(",").map((address) => address.split(":"));
module.exports = {
  connection: {
    sentinels: nodes.map(([host, port]) => ({ host, port: Number(port) })),
    name: "raftline",
    connectTimeout: 1000,
    sentinelCommandTimeout: 1000,
    socketTimeout: 5000,
  },
  drainDelay: 2, // the blocking wait must end before the socket timeout
  maxStalledCount: 5, // each lost reply can stall a job
};
