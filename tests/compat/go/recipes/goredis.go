package recipes

import (
	"crypto/tls"
	"time"

	"github.com/redis/go-redis/v9"
)

func GoRedis(nodes []string, name, user, password string, secure *tls.Config) *redis.Client {
	return redis.NewFailoverClient(&redis.FailoverOptions{
		SentinelAddrs: nodes, MasterName: name, TLSConfig: secure,
		Username: user, Password: password, SentinelUsername: user, SentinelPassword: password,
		ReadTimeout:   2 * time.Second,
		DialTimeout:   10 * time.Second,
		DialerRetries: 1,
		MaxRetries:    -1, // never resend a write
	})
}
