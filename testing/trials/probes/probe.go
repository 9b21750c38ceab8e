// The probe for RocketMQ's remoting client for Go. `measure-failover` says what a probe does.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

func main() {
	topic, nameServers := os.Args[1], strings.Split(os.Getenv("NAMESRV_ADDR"), ";")
	c, err := rocketmq.NewPushConsumer(consumer.WithNameServer(nameServers), consumer.WithGroupName(topic+"-readers"))
	must(err)
	must(c.Subscribe(topic, consumer.MessageSelector{}, consume))
	must(c.Start())
	p, err := rocketmq.NewProducer(producer.WithNameServer(nameServers), producer.WithGroupName(topic+"-writers"))
	must(err)
	must(p.Start())
	for number := 0; ; number++ {
		time.Sleep(50 * time.Millisecond)
		body := fmt.Sprint(topic, " ", number)
		result, err := p.SendSync(context.Background(), primitive.NewMessage(topic, []byte(body)))
		if err == nil && result.Status == primitive.SendOK {
			fmt.Println("sent", body)
		} else {
			fmt.Println("failed", body, err, result)
		}
	}
}

func consume(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	for _, message := range messages {
		fmt.Println("got", string(message.Body))
	}
	return consumer.ConsumeSuccess, nil
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
