// Publishes messages to a JetStream stream with NATS's own client, and keeps a fixed number of them on their way.
//
//	nats SERVERS REPLICAS CONNECTIONS IN_FLIGHT_EACH BODY_BYTES BATCH WARMUP_SECONDS SECONDS RATE
//
// BATCH is "alone" or "batches", and RATE is the most messages a second, or 0. Prints "measuring" when the warm-up is over, and
// the figures at the end.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// Latencies are counted in steps of so many microseconds, up to ten seconds.
const stepMicroseconds = 10

var (
	latencies   [1_000_000]atomic.Int64
	failed      atomic.Int64
	isMeasuring atomic.Bool
	rate        = number(9)
	due         time.Time
	dueLock     sync.Mutex
)

func main() {
	servers, replicas, connections, inFlight := os.Args[1], number(2), number(3), number(4)
	body, isBatched := make([]byte, number(5)), os.Args[6] == "batches"
	makeStream(servers, replicas)
	for connection := range connections {
		client, err := nats.Connect(servers)
		check(err)
		stream, err := jetstream.New(client)
		check(err)
		subject := fmt.Sprintf("bench.%d", connection)
		if isBatched {
			go publishBatches(stream, subject, body, inFlight)
			continue
		}
		for range inFlight {
			go publish(stream, subject, body)
		}
	}
	time.Sleep(time.Duration(number(7)) * time.Second)
	isMeasuring.Store(true)
	fmt.Println("measuring")
	time.Sleep(time.Duration(number(8)) * time.Second)
	isMeasuring.Store(false)
	var messages int64
	for step := range latencies {
		messages += latencies[step].Load()
	}
	fmt.Printf("{\"messages\": %d, \"failed\": %d, \"p50_us\": %d, \"p99_us\": %d}\n",
		messages, failed.Load(), latency(messages*50/100), latency(messages*99/100))
}

func number(word int) int {
	value, err := strconv.Atoi(os.Args[word])
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// The servers may still be about to elect a leader.
func makeStream(servers string, replicas int) {
	client, err := nats.Connect(servers, nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1))
	check(err)
	defer client.Close()
	stream, err := jetstream.New(client)
	check(err)
	config := jetstream.StreamConfig{
		Name: "bench", Subjects: []string{"bench.*"}, Replicas: replicas, Storage: jetstream.FileStorage, AllowBatchPublish: true,
	}
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		deadline, done := context.WithTimeout(context.Background(), 5*time.Second)
		_, err = stream.CreateOrUpdateStream(deadline, config)
		done()
		if err == nil || time.Now().After(end) {
			break
		}
	}
	check(err)
}

// Waits until the next message is due. A pause is made up for only as far as 100 ms.
func pace() {
	if rate == 0 {
		return
	}
	dueLock.Lock()
	if earliest := time.Now().Add(-100 * time.Millisecond); due.Before(earliest) {
		due = earliest
	}
	due = due.Add(time.Second / time.Duration(rate))
	pause := time.Until(due)
	dueLock.Unlock()
	time.Sleep(pause)
}

func publish(stream jetstream.JetStream, subject string, body []byte) {
	for {
		pace()
		begin := time.Now()
		_, err := stream.Publish(context.Background(), subject, body)
		count(begin, err)
	}
}

// The client's fast batches: the server acknowledges all messages up to one of them. A batch need not end.
func publishBatches(stream jetstream.JetStream, subject string, body []byte, inFlight int) {
	flow := jetstreamext.FastPublishFlowControl{Flow: uint16(inFlight), MaxOutstandingAcks: 1}
	publisher, err := jetstreamext.NewFastPublisher(stream, flow)
	check(err)
	var begins []time.Time
	for acknowledged := uint64(0); ; {
		pace()
		begins = append(begins, time.Now())
		place, err := publisher.Add(subject, body)
		check(err)
		for ; acknowledged < place.AckSequence; acknowledged++ {
			count(begins[0], nil)
			begins = begins[1:]
		}
	}
}

func count(begin time.Time, err error) {
	if !isMeasuring.Load() {
		return
	}
	if err != nil {
		failed.Add(1)
		return
	}
	step := time.Since(begin).Microseconds() / stepMicroseconds
	latencies[min(step, int64(len(latencies)-1))].Add(1)
}

// The latency that so many messages did not exceed, in microseconds.
func latency(messages int64) int {
	step := 0
	for passed := latencies[0].Load(); passed < messages; passed += latencies[step].Load() {
		step++
	}
	return (step + 1) * stepMicroseconds
}
