// The application with RocketMQ's gRPC client for Go, for normal messages. week/applications.py says what an application does.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	rocketmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

func report(what string, body []byte, detail any) {
	words := strings.Fields(string(body))
	fmt.Println(what, words[0], words[1], strings.ReplaceAll(fmt.Sprint(detail), "\n", " "))
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func send(producer rocketmq.Producer, topic string, body []byte) {
	if _, err := producer.Send(context.Background(), &rocketmq.Message{Topic: topic, Body: body}); err != nil {
		report("failed", body, err)
	} else {
		report("sent", body, "")
	}
}

func consume(consumer rocketmq.SimpleConsumer) {
	for {
		messages, err := consumer.Receive(context.Background(), 16, 20*time.Second)
		if err != nil {
			log.Print(err)
			time.Sleep(100 * time.Millisecond)
		}
		for _, message := range messages {
			report("got", message.GetBody(), "")
			if err := consumer.Ack(context.Background(), message); err != nil {
				log.Print(err)
			}
		}
	}
}

func main() {
	group, topic, _ := strings.Cut(os.Args[2], "=")
	user := &credentials.SessionCredentials{AccessKey: os.Getenv("ACCESS_KEY"), AccessSecret: os.Getenv("SECRET_KEY")}
	config := &rocketmq.Config{Endpoint: os.Getenv("ENDPOINTS"), ConsumerGroup: group, Credentials: user}
	var producer rocketmq.Producer
	if os.Args[1] == "produce" {
		var err error
		producer, err = rocketmq.NewProducer(config, rocketmq.WithTopics(topic))
		must(err)
		must(producer.Start())
	} else {
		all := rocketmq.WithSimpleSubscriptionExpressions(map[string]*rocketmq.FilterExpression{topic: rocketmq.SUB_ALL})
		consumer, err := rocketmq.NewSimpleConsumer(config, all, rocketmq.WithSimpleAwaitDuration(5*time.Second))
		must(err)
		must(consumer.Start())
		go consume(consumer)
	}
	fmt.Println("ready", os.Getpid())
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		go send(producer, topic, []byte(lines.Text()))
	}
}
