// Publishes messages to a JetStream stream with NATS's own client, and keeps a fixed number of them in flight.
//
//	nats SERVERS REPLICAS CONNECTIONS IN_FLIGHT BODY_BYTES KIND WARMUP_SECONDS SECONDS RATE
//
// KIND is "alone", "batches" or "consumed", and RATE is the messages a second of one connection, or 0. Prints "measuring"
// when the warm-up is over, and the figures at the end.
package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// Latencies are counted in steps of so many microseconds, up to ten seconds.
const stepMicroseconds = 10

type latencies [1_000_000]atomic.Int64

var (
	sent, received latencies
	failed         atomic.Int64
	isMeasuring    atomic.Bool
	origin         = time.Now()
)

func main() {
	connections, bodyBytes, kind := number(3), number(5), os.Args[6]
	inFlight := number(4) / connections
	leader := leaderOf(makeStream(os.Args[1], number(2)))
	if kind == "consumed" {
		consume(connect(leader))
	}
	for connection := range connections {
		subject := fmt.Sprintf("bench.%d", connection)
		if kind == "batches" {
			go publishBatches(connect(leader), subject, make([]byte, bodyBytes), inFlight)
		} else {
			go publish(connect(leader), subject, make([]byte, bodyBytes), inFlight, number(9))
		}
	}
	time.Sleep(time.Duration(number(7)) * time.Second)
	isMeasuring.Store(true)
	begin := time.Now()
	fmt.Println("measuring")
	time.Sleep(time.Duration(number(8)) * time.Second)
	isMeasuring.Store(false)
	seconds := time.Since(begin).Seconds()
	fmt.Printf("{\"acknowledged_per_second\": %f, \"failed\": %d, \"send\": %s, \"end_to_end\": %s}\n",
		float64(sent.count())/seconds, failed.Load(), &sent, &received)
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
func makeStream(servers string, replicas int) jetstream.JetStream {
	client, err := nats.Connect(servers, nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1))
	check(err)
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
	return stream
}

// The address of the stream's leader. Any other server would forward each message. Server nN is the Nth of SERVERS.
func leaderOf(client jetstream.JetStream) string {
	addresses := strings.Split(os.Args[1], ",")
	stream, err := client.Stream(context.Background(), "bench")
	check(err)
	if len(addresses) == 1 {
		return addresses[0]
	}
	leader, err := strconv.Atoi(strings.TrimPrefix(stream.CachedInfo().Cluster.Leader, "n"))
	check(err)
	return addresses[leader]
}

func connect(address string) jetstream.JetStream {
	client, err := nats.Connect(address)
	check(err)
	stream, err := jetstream.New(client)
	check(err)
	return stream
}

// An ordered consumer acknowledges nothing, like those of the other systems.
func consume(stream jetstream.JetStream) {
	config := jetstream.OrderedConsumerConfig{DeliverPolicy: jetstream.DeliverNewPolicy}
	consumer, err := stream.OrderedConsumer(context.Background(), "bench", config)
	check(err)
	_, err = consumer.Consume(func(message jetstream.Msg) {
		received.add(time.Duration(binary.BigEndian.Uint64(message.Data())))
	})
	check(err)
}

func publish(stream jetstream.JetStream, subject string, body []byte, inFlight int, rate int) {
	type request struct {
		due      time.Duration
		response jetstream.PubAckFuture
	}
	// One more is being sent, and one is waited for.
	requests := make(chan request, inFlight-2)
	go func() {
		for request := range requests {
			select {
			case <-request.response.Ok():
				sent.add(request.due)
			case <-request.response.Err():
				failed.Add(1)
			}
		}
	}()
	for due := time.Since(origin); ; {
		// What the warm-up has not managed to send is not made up for.
		if rate == 0 || !isMeasuring.Load() {
			due = max(due, time.Since(origin))
		}
		sleepUntil(due)
		binary.BigEndian.PutUint64(body, uint64(due))
		response, err := stream.PublishAsync(subject, body)
		check(err)
		requests <- request{due, response}
		if rate > 0 {
			due += time.Second / time.Duration(rate)
		}
	}
}

// Go's own timers ring at whole milliseconds when the program is idle.
func sleepUntil(due time.Duration) {
	for left := due - time.Since(origin); left > 0; left = due - time.Since(origin) {
		// The client's flusher has just been woken, and must not wait for this thread.
		runtime.Gosched()
		pause := syscall.NsecToTimespec(max(0, int64(due-time.Since(origin))))
		// A signal ends it early.
		_ = syscall.Nanosleep(&pause, nil)
	}
}

// The client's fast batches: the server acknowledges all messages up to one of them. A batch need not end.
func publishBatches(stream jetstream.JetStream, subject string, body []byte, inFlight int) {
	flow := jetstreamext.FastPublishFlowControl{Flow: uint16(inFlight / 2), MaxOutstandingAcks: 2}
	publisher, err := jetstreamext.NewFastPublisher(stream, flow)
	check(err)
	var begins []time.Duration
	for acknowledged := uint64(0); ; {
		begins = append(begins, time.Since(origin))
		place, err := publisher.Add(subject, body)
		check(err)
		for ; acknowledged < place.AckSequence; acknowledged++ {
			sent.add(begins[0])
			begins = begins[1:]
		}
	}
}

func (steps *latencies) add(due time.Duration) {
	if isMeasuring.Load() {
		step := (time.Since(origin) - due).Microseconds() / stepMicroseconds
		steps[min(step, int64(len(steps)-1))].Add(1)
	}
}

func (steps *latencies) count() (messages int64) {
	for step := range steps {
		messages += steps[step].Load()
	}
	return messages
}

// The latency that so many messages did not exceed.
func (steps *latencies) microseconds(messages int64) int {
	step := 0
	for passed := steps[0].Load(); passed < messages; passed += steps[step].Load() {
		step++
	}
	return (step + 1) * stepMicroseconds
}

func (steps *latencies) String() string {
	count := steps.count()
	if count == 0 {
		return "null"
	}
	return fmt.Sprintf("{\"p50_us\": %d, \"p99_us\": %d}", steps.microseconds(count/2), steps.microseconds(count*99/100))
}
