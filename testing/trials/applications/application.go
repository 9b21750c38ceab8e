// The application with RocketMQ's remoting client for Go. week/applications.py says what an application does.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

var (
	nameServers = strings.Split(os.Getenv("NAMESRV_ADDR"), ";")
	user        = primitive.Credentials{AccessKey: os.Getenv("ACCESS_KEY"), SecretKey: os.Getenv("SECRET_KEY")}
	rejected    sync.Map
)

type order struct{ topic, number, key, fate, tag string }

func orderOf(body []byte) order {
	words := strings.Fields(string(body))
	return order{words[0], words[1], words[2], words[3], words[4]}
}

func (o order) report(what string, detail any) {
	fmt.Println(what, o.topic, o.number, detail)
}

func main() {
	var sender shop
	for _, argument := range os.Args[2:] {
		group, topics, _ := strings.Cut(argument, "=")
		if os.Args[1] == "produce" {
			sender = produce(group)
			defer sender.plain.Shutdown()
			defer sender.transactional.Shutdown()
		} else {
			defer consume(group, strings.Split(topics, ",")).Shutdown()
		}
	}
	fmt.Println("ready", os.Getpid())
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		body := []byte(lines.Text())
		go func() {
			if result, err := sender.send(body); err == nil && result.Status == primitive.SendOK {
				orderOf(body).report("sent", "")
			} else {
				orderOf(body).report("failed", fmt.Sprint(err, result))
			}
		}()
	}
}

type shop struct {
	plain         rocketmq.Producer
	transactional rocketmq.TransactionProducer
}

func produce(group string) shop {
	options := func(name string) []producer.Option {
		return []producer.Option{
			producer.WithNameServer(nameServers), producer.WithCredentials(user), producer.WithGroupName(name),
			// The client passes transaction checks only to the first producer of an instance.
			producer.WithInstanceName(fmt.Sprint(name, os.Getpid())),
			producer.WithQueueSelector(producer.NewHashQueueSelector()),
		}
	}
	plain, err := rocketmq.NewProducer(options(group)...)
	must(err)
	must(plain.Start())
	transactional, err := rocketmq.NewTransactionProducer(shop{}, options(group+"-transactional")...)
	must(err)
	must(transactional.Start())
	return shop{plain, transactional}
}

func (s shop) send(body []byte) (*primitive.SendResult, error) {
	o := orderOf(body)
	message := primitive.NewMessage(o.topic, body).WithTag(o.tag)
	switch {
	case strings.HasSuffix(o.topic, "ordered"):
		message.WithShardingKey(o.key)
	case strings.HasSuffix(o.topic, "delayed"):
		message.WithDelayTimeLevel(2)
	case strings.HasSuffix(o.topic, "transactional"):
		result, err := s.transactional.SendMessageInTransaction(context.Background(), message)
		if err != nil {
			return nil, err
		}
		return result.SendResult, nil
	}
	return s.plain.SendSync(context.Background(), message)
}

func (shop) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	if orderOf(message.Body).fate == "check" {
		return primitive.UnknowState
	}
	return outcome(message.Body)
}

func (shop) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	return outcome(message.Body)
}

func outcome(body []byte) primitive.LocalTransactionState {
	if orderOf(body).fate == "rollback" {
		return primitive.RollbackMessageState
	}
	return primitive.CommitMessageState
}

func consume(group string, topics []string) rocketmq.PushConsumer {
	isOrdered, failure := strings.HasSuffix(group, "ordered"), consumer.ConsumeRetryLater
	// As docs/operate/brokers.md advises for topics that get more queues.
	strategy := consumer.AllocateByConsistentHash(10)
	if isOrdered {
		failure, strategy = consumer.SuspendCurrentQueueAMoment, consumer.AllocateByAveragely
	}
	c, err := rocketmq.NewPushConsumer(consumer.WithNameServer(nameServers), consumer.WithCredentials(user), consumer.WithStrategy(strategy),
		consumer.WithGroupName(group), consumer.WithInstance(fmt.Sprint(group, os.Getpid())), consumer.WithConsumerOrder(isOrdered))
	must(err)
	handle := func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, message := range messages {
			o, queue := orderOf(message.Body), fmt.Sprint(message.Queue.BrokerName, "/", message.Queue.QueueId)
			if o.fate == "reject" && message.ReconsumeTimes == 0 {
				if _, isKnown := rejected.LoadOrStore(o, true); !isKnown {
					o.report("rejected", queue)
					return failure, nil
				}
			}
			o.report("got", queue)
		}
		return consumer.ConsumeSuccess, nil
	}
	for _, topic := range topics {
		must(c.Subscribe(topic, consumer.MessageSelector{Type: consumer.TAG, Expression: os.Getenv("FILTER")}, handle))
	}
	must(c.Start())
	return c
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
