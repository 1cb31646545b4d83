// Configuration, a watch and a lock, through kvetcd. Needs: npm install etcd3
const { once } = require('node:events');
const { Etcd3 } = require('etcd3');

async function main() {
  const etcd = new Etcd3({ hosts: '127.0.0.1:2379' });

  await etcd.put('config/color').value('green');
  const read = await etcd.get('config/color').exec();
  console.log(`color is ${read.kvs[0].value}`);

  // Watch from just after what was read, so that no change is missed.
  const next = String(BigInt(read.header.revision) + 1n);
  const watcher = etcd.watch().prefix('config/').startRevision(next).watcher();
  const changed = once(watcher, 'put');
  await etcd.put('config/color').value('blue');
  const [record] = await changed;
  console.log(`color is now ${record.value}`);
  await watcher.cancel();

  // The lock is renewed while the function runs. It fails if another client holds it.
  await etcd.lock('report').ttl(60).do(() => console.log('holding the lock'));
  etcd.close();
}

main();
