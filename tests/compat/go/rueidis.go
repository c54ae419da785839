// The client interface on rueidis, and its client-side cache.

package main

import (
	"context"
	"strconv"
	"time"

	"github.com/redis/rueidis"

	"applications/recipes"
)

type rueidisClient struct {
	rueidis.Client
	// hasDeadlines gives each blocking command a deadline, as the manual advises.
	hasDeadlines bool
}

func newRueidis(mode string) (client, error) {
	options := rueidis.ClientOption{InitAddress: nodes, Sentinel: rueidis.SentinelOption{MasterSet: service}}
	switch mode {
	case "single":
		options = rueidis.ClientOption{InitAddress: nodes[:1]}
	case "cluster":
		options = rueidis.ClientOption{InitAddress: nodes}
	case "replicas":
		options.SendToReplicas = func(command rueidis.Completed) bool { return command.IsReadOnly() }
	case "manual":
		c, err := recipes.Rueidis(nodes, service, user, password, trust())
		return rueidisClient{Client: c, hasDeadlines: true}, err
	}
	c, err := rueidis.NewClient(options)
	return rueidisClient{Client: c}, err
}

func (c rueidisClient) rpush(key string, number int) rueidis.Completed {
	return c.B().Rpush().Key(key).Element(strconv.Itoa(number)).Build()
}

func (c rueidisClient) push(key string, number int) error {
	return c.Do(ctx, c.rpush(key, number)).Error()
}

func (c rueidisClient) pushBoth(first, second string, number int) error {
	multi, exec := c.B().Multi().Build(), c.B().Exec().Build()
	for _, reply := range c.DoMulti(ctx, multi, c.rpush(first, number), c.rpush(second, number), exec) {
		if err := reply.Error(); err != nil {
			return err
		}
	}
	return nil
}

func (c rueidisClient) list(key string) ([]string, error) {
	return c.Do(ctx, c.B().Lrange().Key(key).Start(0).Stop(-1).Build()).AsStrSlice()
}

func (c rueidisClient) pop(key string) (string, error) {
	ctx := ctx
	if c.hasDeadlines {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, (1+5)*time.Second)
		defer cancel()
	}
	popped, err := c.Do(ctx, c.B().Blpop().Key(key).Timeout(1).Build()).AsStrSlice()
	if rueidis.IsRedisNil(err) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	return popped[1], nil
}

func (c rueidisClient) publish(channel string, number int) error {
	return c.Do(ctx, c.B().Publish().Channel(channel).Message(strconv.Itoa(number)).Build()).Error()
}

func (c rueidisClient) listen(channel string, confirm func(), receive func(string)) error {
	hooked := rueidis.WithOnSubscriptionHook(ctx, func(rueidis.PubSubSubscription) { confirm() })
	subscribe := c.B().Subscribe().Channel(channel).Build()
	return c.Receive(hooked, subscribe, func(message rueidis.PubSubMessage) { receive(message.Message) })
}

func (c rueidisClient) increment(key string) (int64, error) {
	return c.Do(ctx, c.B().Incr().Key(key).Build()).AsInt64()
}

// get reads a counter through the cache. The copy outlives any test, so only an invalidation removes it.
func (c rueidisClient) get(key string) (value int64, isHit bool, err error) {
	reply := c.DoCache(ctx, c.B().Get().Key(key).Cache(), time.Hour)
	value, err = reply.AsInt64()
	return value, reply.IsCacheHit(), err
}
