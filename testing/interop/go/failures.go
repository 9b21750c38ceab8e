package main

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// withoutMajority freezes both followers while `during` runs.
func (w *world) withoutMajority(during func()) {
	leader := w.ask("leader")
	for _, replica := range []string{"n0", "n1", "n2"} {
		if replica != leader {
			w.ask("pause " + replica)
			defer w.ask("resume " + replica)
		}
	}
	during()
}

// holdingFirst starts a consumer of ten messages, whose first call of the listener waits for its result.
func (w *world) holdingFirst(seen *ledger, result <-chan consumer.ConsumeResult) (topic string, sent []string) {
	topic = w.topic("t", 1)
	sent = w.send(w.producer(), topic, "m", 10)
	var isHolding atomic.Bool
	w.consuming("g", topic, "*", func(message *primitive.MessageExt) consumer.ConsumeResult {
		if !isHolding.Swap(true) && <-result != consumer.ConsumeSuccess {
			return consumer.ConsumeRetryLater
		}
		seen.take(message)
		return consumer.ConsumeSuccess
	})
	w.until("all other messages", func() bool { return seen.count() == len(sent)-1 })
	return topic, sent
}

// failedSendBack: a message that the broker cannot take back is consumed again.
func failedSendBack(w *world) {
	seen, result := newLedger(), make(chan consumer.ConsumeResult, 1)
	_, sent := w.holdingFirst(seen, result)
	w.withoutMajority(func() {
		// The leader's lease ends, and then the client's timeout.
		time.Sleep(2 * time.Second)
		result <- consumer.ConsumeRetryLater
		time.Sleep(4 * time.Second)
	})
	seen.expectExactly(w, sent, "consumer")
	w.note("arrived", len(seen.all()))
}

// failedMembers: a consumer that gets no list of members keeps its queue, and so repeats nothing.
func failedMembers(w *world) {
	seen, result := newLedger(), make(chan consumer.ConsumeResult, 1)
	topic, sent := w.holdingFirst(seen, result)
	// The client asks every 20 s.
	w.withoutMajority(func() { time.Sleep(28 * time.Second) })
	result <- consumer.ConsumeSuccess
	by := w.producer()
	w.until("a send to succeed", func() bool {
		_, err := by.SendSync(context.Background(), message(topic, "last"))
		return err == nil
	})
	seen.expectExactly(w, append(sent, "last"), "consumer")
	arrived := 0
	for _, id := range seen.all() {
		if id != "last" {
			arrived++
		}
	}
	w.expect(arrived == len(sent), "%d messages arrived %d times", len(sent), arrived)
	w.note("arrived", arrived)
}
