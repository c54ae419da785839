// Connects with StackExchange.Redis, as docs/guides/examples.md describes. No test runs this program.
using StackExchange.Redis;

var options = ConfigurationOptions.Parse(Environment.GetEnvironmentVariable("RAFTLINE_ADDR")!);
options.User = Environment.GetEnvironmentVariable("RAFTLINE_USER");
options.Password = Environment.GetEnvironmentVariable("RAFTLINE_PASSWORD");
options.Ssl = true;
options.TrustIssuer(Environment.GetEnvironmentVariable("RAFTLINE_CA")!);
options.CheckCertificateRevocation = false; // the certificates name no revocation list
using var client = ConnectionMultiplexer.Connect(options);
Console.WriteLine(client.GetDatabase().StringIncrement("app/visits"));
