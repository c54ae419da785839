// Applications on go-redis and rueidis. ../applications.rs describes the arguments and the output.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	pause = 100 * time.Millisecond
	// patience bounds the wait for what is already on its way: a message, an element or an invalidation.
	patience = 10 * time.Second
	// finishTimeout bounds the last rounds and the checks, because a library can retry for ever.
	finishTimeout = 50 * time.Second
)

var (
	ctx       = context.Background()
	nodes     = strings.Split(os.Getenv("NODES"), ",")
	service   = os.Getenv("SERVICE")
	user      = os.Getenv("RAFTLINE_USER")
	password  = os.Getenv("RAFTLINE_PASSWORD")
	modes     = []string{"single", "sentinel", "manual", "replicas", "cluster"}
	libraries = map[string]func(mode string) (client, error){"go-redis": newGoRedis, "rueidis": newRueidis}
)

// A client has the operations that the activities need from a library.
type client interface {
	push(key string, number int) error
	// pushBoth pushes to two lists in one transaction.
	pushBoth(first, second string, number int) error
	list(key string) ([]string, error)
	// pop blocks for a second, and returns "" if nothing has arrived.
	pop(key string) (string, error)
	publish(channel string, number int) error
	// listen subscribes, and returns only if the library gives up. It can confirm more than once.
	listen(channel string, confirm func(), receive func(string)) error
}

// A task names one activity of one library.
type task struct{ library, activity string }

func (t task) key() string {
	return fmt.Sprintf("%s:%s:%d", t.library, t.activity, os.Getpid())
}

func (t task) report(outcome string, details ...any) {
	words := strings.Fields(fmt.Sprintln(details...))
	fmt.Println(strings.Join(append([]string{t.library, t.activity, outcome}, words...), " "))
}

// succeeded reports the error, if there is one.
func (t task) succeeded(err error) bool {
	if err != nil {
		t.report("error", err)
	}
	return err == nil
}

func (a activity) run(stop <-chan struct{}) {
	for number := 1; ; number++ {
		a.round(number)
		select {
		case <-stop:
			if a.check != nil {
				a.check()
			}
			return
		case <-time.After(pause):
		}
	}
}

// trust returns nil, which turns TLS off, unless RAFTLINE_CA names a file.
func trust() *tls.Config {
	path := os.Getenv("RAFTLINE_CA")
	if path == "" {
		return nil
	}
	roots := x509.NewCertPool()
	if pem, err := os.ReadFile(path); err != nil || !roots.AppendCertsFromPEM(pem) {
		log.Fatalf("%s has no certificate: %v", path, err)
	}
	return &tls.Config{RootCAs: roots}
}

func main() {
	if len(os.Args) < 3 || !slices.Contains(modes, os.Args[1]) {
		log.Fatalf("usage: applications %s LIBRARY...", strings.Join(modes, "|"))
	}
	mode := os.Args[1]
	var activities []activity
	for _, library := range os.Args[2:] {
		connect, known := libraries[library]
		if !known {
			log.Fatalf("unknown library %q", library)
		}
		c, err := connect(mode)
		if err != nil {
			log.Fatalf("%s cannot connect: %v", library, err)
		}
		for name, start := range activitiesOf(library, mode) {
			t := task{library, name}
			t.report("started")
			activities = append(activities, start(t, c))
		}
	}
	fmt.Println("ready")

	stop := make(chan struct{})
	var running sync.WaitGroup
	for _, a := range activities {
		running.Go(func() { a.run(stop) })
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Fatal(err)
	}
	close(stop)
	time.AfterFunc(finishTimeout, func() { log.Fatal("an activity did not finish") })
	running.Wait()
	fmt.Println("done")
}
