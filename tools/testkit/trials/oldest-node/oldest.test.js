// The package on the oldest Node.js that it supports. shop.yaml is the file in examples/resources.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { start } from 'trireme-testkit';

test('every command works', { timeout: 120_000 }, async (t) => {
  assert.match(process.version, /^v18\./);
  const broker = await start({ replicas: 3, resources: 'shop.yaml', topics: ['Orders'], groups: ['audit'] });
  t.after(() => broker.close());
  assert.ok(broker.password('shop'));
  await broker.createTopic({ name: 'Reminders', type: 'DELAY' });
  await broker.createGroup({ name: 'mail' });
  await broker.advanceClock(30 * 60_000);
  await broker.killLeader();
  await assert.rejects(broker.createGroup('no spaces'), /no spaces/);
});
