import static org.apache.rocketmq.client.producer.LocalTransactionState.COMMIT_MESSAGE;
import static org.apache.rocketmq.client.producer.LocalTransactionState.ROLLBACK_MESSAGE;
import static org.apache.rocketmq.client.producer.LocalTransactionState.UNKNOW;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

public class Transactional extends Clients {
    public static void main(String[] args) throws Exception {
        Set<String> database = ConcurrentHashMap.newKeySet();
        var producer = new TransactionMQProducer("checkout");
        producer.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message order, Object inStock) {
                if (!(Boolean) inStock) return ROLLBACK_MESSAGE;
                database.add(text(order));
                return COMMIT_MESSAGE;
            }

            public LocalTransactionState checkLocalTransaction(MessageExt order) {
                if (database.contains(text(order))) return COMMIT_MESSAGE;
                // A missing order may still wait for a lock. After five minutes, its transaction has failed.
                long ageMs = System.currentTimeMillis() - order.getBornTimestamp();
                return ageMs > 5 * 60_000 ? ROLLBACK_MESSAGE : UNKNOW;
            }
        });
        start(producer).sendMessageInTransaction(message("Orders", "order-1"), false);
        producer.sendMessageInTransaction(message("Orders", "order-2"), true);
        listen(consumer("billing", "Orders"), Clients::print); // order-2
    }
}
