// The client interface on go-redis.

package main

import (
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"applications/recipes"
)

type goRedisClient struct{ redis.UniversalClient }

func newGoRedis(mode string) (client, error) {
	logging.Disable()
	switch mode {
	case "single":
		return goRedisClient{redis.NewClient(&redis.Options{Addr: nodes[0]})}, nil
	case "cluster":
		return goRedisClient{redis.NewClusterClient(&redis.ClusterOptions{Addrs: nodes})}, nil
	case "manual":
		return goRedisClient{recipes.GoRedis(nodes, service, user, password, trust())}, nil
	}
	options := redis.FailoverOptions{SentinelAddrs: nodes, MasterName: service, ReplicaOnly: mode == "replicas"}
	return goRedisClient{redis.NewFailoverClient(&options)}, nil
}

func (c goRedisClient) push(key string, number int) error {
	return c.RPush(ctx, key, number).Err()
}

func (c goRedisClient) pushBoth(first, second string, number int) error {
	transaction := c.TxPipeline()
	transaction.RPush(ctx, first, number)
	transaction.RPush(ctx, second, number)
	_, err := transaction.Exec(ctx)
	return err
}

func (c goRedisClient) list(key string) ([]string, error) {
	return c.LRange(ctx, key, 0, -1).Result()
}

func (c goRedisClient) pop(key string) (string, error) {
	popped, err := c.BLPop(ctx, time.Second, key).Result()
	if errors.Is(err, redis.Nil) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	return popped[1], nil
}

func (c goRedisClient) publish(channel string, number int) error {
	return c.Publish(ctx, channel, number).Err()
}

func (c goRedisClient) listen(channel string, confirm func(), receive func(string)) error {
	subscription := c.Subscribe(ctx, channel)
	defer subscription.Close()
	for event := range subscription.ChannelWithSubscriptions() {
		switch event := event.(type) {
		case *redis.Subscription:
			confirm()
		case *redis.Message:
			receive(event.Payload)
		}
	}
	return errors.New("the subscription has ended")
}
