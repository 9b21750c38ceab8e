// The probe for RocketMQ's gRPC client for Node.js. `measure-failover` says what a probe does.
import { setTimeout as sleep } from 'node:timers/promises';
import { ConsumeResult, Producer, PushConsumer } from 'rocketmq-client-nodejs';

const topic = process.argv[2];
const client = { endpoints: process.env.ENDPOINTS ?? '', namespace: '' };
const consumer = new PushConsumer({
  ...client,
  consumerGroup: `${topic}-readers`,
  subscriptions: new Map([[topic, '*']]),
  messageListener: {
    async consume(message) {
      console.log(`got ${message.body}`);
      return ConsumeResult.SUCCESS;
    },
  },
});
await consumer.startup();
const producer = new Producer({ ...client, topics: [topic] });
await producer.startup();

for (let number = 0; ; number++) {
  await sleep(50);
  const body = `${topic} ${number}`;
  try {
    await producer.send({ topic, body: Buffer.from(body) });
    console.log(`sent ${body}`);
  } catch (error) {
    console.log(`failed ${body} ${error}`);
  }
}
