package recipes

import (
	"crypto/tls"
	"net"
	"time"

	"github.com/redis/rueidis"
)

func Rueidis(nodes []string, name, user, password string, secure *tls.Config) (rueidis.Client, error) {
	dialer := net.Dialer{Timeout: time.Second, KeepAlive: time.Second}
	return rueidis.NewClient(rueidis.ClientOption{
		InitAddress: nodes, Username: user, Password: password, TLSConfig: secure, Dialer: dialer,
		ConnWriteTimeout: 5 * time.Second,
		Sentinel: rueidis.SentinelOption{
			MasterSet: name, Username: user, Password: password, TLSConfig: secure, Dialer: dialer,
			TopologyRefreshInterval: 5 * time.Second,
		},
	})
}
