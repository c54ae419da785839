// What the applications do, and how they check their data.

package main

import (
	"slices"
	"strconv"
	"sync"
	"time"
)

// An activity runs rounds with rising numbers, and then its check, if it has one.
type activity struct {
	round func(number int)
	check func()
}

type starter func(task, client) activity

func activitiesOf(library, mode string) map[string]starter {
	if mode == "replicas" {
		return map[string]starter{"read": read}
	}
	all := map[string]starter{"request": request, "transaction": transaction, "message": message, "pop": pop}
	if library == "rueidis" {
		all["cache"] = cache
	}
	return all
}

func read(t task, c client) activity {
	return activity{round: func(int) {
		if _, err := c.list(t.key()); t.succeeded(err) {
			t.report("ok")
		}
	}}
}

func request(t task, c client) activity {
	return appending(t, c, func(number int) error { return c.push(t.key(), number) }, t.key())
}

func transaction(t task, c client) activity {
	first, second := "{"+t.key()+"}:first", "{"+t.key()+"}:second"
	return appending(t, c, func(number int) error { return c.pushBoth(first, second, number) }, first, second)
}

// appending expects write to add its number to all of these lists, or to none.
func appending(t task, c client, write func(int) error, keys ...string) activity {
	var acknowledged []string
	round := func(number int) {
		if t.succeeded(write(number)) {
			acknowledged = append(acknowledged, strconv.Itoa(number))
			t.report("ok")
		}
	}
	stored := func(key string) (numbers []string) {
		var err error
		if !eventually(func() bool { numbers, err = c.list(key); return t.succeeded(err) }) {
			t.report("damaged", "cannot read", key)
		}
		return numbers
	}
	check := func() {
		numbers := stored(keys[0])
		compareCounts(t, acknowledged, numbers, "damaged")
		compareOrder(t, acknowledged, numbers)
		for _, key := range keys[1:] {
			if !slices.Equal(numbers, stored(key)) {
				t.report("damaged", "a transaction is torn")
			}
		}
	}
	return activity{round, check}
}

func message(t task, c client) activity {
	subscribed := make(chan struct{})
	confirm := sync.OnceFunc(func() { close(subscribed) })
	send := func(number int) error {
		<-subscribed
		return c.publish(t.key(), number)
	}
	return delivering(t, send, func(receive func(string)) error { return c.listen(t.key(), confirm, receive) })
}

func pop(t task, c client) activity {
	send := func(number int) error { return c.push(t.key(), number) }
	return delivering(t, send, func(receive func(string)) error {
		number, err := c.pop(t.key())
		if number != "" {
			receive(number)
		}
		return err
	})
}

// delivering repeats consume in the background. A round is complete when its number arrives there.
func delivering(t task, send func(int) error, consume func(receive func(string)) error) activity {
	var acknowledged, received []string
	var mutex sync.Mutex
	receive := func(number string) {
		mutex.Lock()
		defer mutex.Unlock()
		received = append(received, number)
		t.report("ok")
	}
	arrived := func() []string {
		mutex.Lock()
		defer mutex.Unlock()
		return slices.Clone(received)
	}
	go func() {
		for {
			if !t.succeeded(consume(receive)) {
				time.Sleep(pause)
			}
		}
	}()
	round := func(number int) {
		if t.succeeded(send(number)) {
			acknowledged = append(acknowledged, strconv.Itoa(number))
		}
	}
	check := func() {
		if count := len(acknowledged); count > 0 {
			eventually(func() bool { return slices.Contains(arrived(), acknowledged[count-1]) })
		}
		// An element that was offered to a lost connection returns to its list later, so the order is open.
		compareCounts(t, acknowledged, arrived(), "missed")
	}
	return activity{round, check}
}

// cache increments a counter, and waits for its cached copy to follow.
func cache(t task, c client) activity {
	cached, hits := c.(rueidisClient), 0
	round := func(int) {
		written, err := cached.increment(t.key())
		if !t.succeeded(err) {
			return
		}
		var seen int64
		if !eventually(func() bool { seen, _, err = cached.get(t.key()); return err != nil || seen >= written }) {
			t.report("damaged", "the cache has", seen, "instead of", written)
		} else if t.succeeded(err) {
			t.report("ok")
		}
		if _, isHit, err := cached.get(t.key()); t.succeeded(err) && isHit {
			hits++
		}
	}
	check := func() {
		if hits == 0 {
			t.report("damaged", "the cache served no read")
		}
	}
	return activity{round, check}
}

// compareCounts reports each repeated number as damage, and each absent one with the given outcome.
func compareCounts(t task, acknowledged, found []string, absent string) {
	counts := map[string]int{}
	for _, number := range found {
		if counts[number]++; counts[number] == 2 {
			t.report("damaged", "repeated", number)
		}
	}
	for _, number := range acknowledged {
		if counts[number] == 0 {
			t.report(absent, "lost", number)
		}
	}
}

// compareOrder ignores the writes that failed, which can take effect later.
func compareOrder(t task, acknowledged, found []string) {
	previous := -1
	for _, number := range acknowledged {
		if index := slices.Index(found, number); index > previous {
			previous = index
		} else if index >= 0 {
			t.report("damaged", "reordered", number)
		}
	}
}

func eventually(condition func() bool) bool {
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(pause / 10) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}
