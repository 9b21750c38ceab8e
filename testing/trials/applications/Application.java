import java.io.BufferedReader;
import java.io.File;
import java.io.InputStreamReader;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;

/** What the applications in Java share. week/applications.py says what an application does. */
abstract class Application {
    record Order(String topic, String number, String key, String fate, String tag, String body) {
        static Order of(String body) {
            var words = body.split(" ");
            return new Order(words[0], words[1], words[2], words[3], words[4], body);
        }

        void report(String what, Object detail) {
            say(what + " " + topic + " " + number + " " + detail);
        }
    }

    static final String USER = System.getenv("ACCESS_KEY"), PASSWORD = System.getenv("SECRET_KEY");
    static final String FILTER = System.getenv("FILTER");
    private final Set<Order> rejected = ConcurrentHashMap.newKeySet();

    abstract AutoCloseable produce(String group, String[] topics) throws Exception;

    abstract AutoCloseable consume(String group, String[] topics) throws Exception;

    abstract void send(Order order) throws Exception;

    /** Returns whether the handler has succeeded. */
    boolean handle(Order order, boolean isFirstAttempt, String queue) {
        while (order.fate.equals("hang") && new File(System.getenv("HOME"), "hang").exists()) LockSupport.parkNanos(100_000_000);
        var fails = order.fate.equals("reject") && isFirstAttempt && rejected.add(order);
        order.report(fails ? "rejected" : "got", queue);
        return !fails;
    }

    void run(String[] arguments) throws Exception {
        // A client that fails to start leaves threads behind, which would keep the process alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var clients = new AutoCloseable[arguments.length - 1];
        for (var index = 0; index < clients.length; index++) {
            var parts = arguments[index + 1].split("=");
            var topics = parts[1].split(",");
            clients[index] = arguments[0].equals("produce") ? produce(parts[0], topics) : consume(parts[0], topics);
        }
        say("ready " + ProcessHandle.current().pid());
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in)).lines().map(Order::of).forEach(order -> threads.execute(() -> {
            try {
                send(order);
                order.report("sent", "");
            } catch (Exception error) {
                order.report("failed", error + " " + error.getCause());
            }
        }));
        for (var client : clients) client.close();
        System.exit(0);
    }

    static void say(String line) {
        System.out.writeBytes((line.replace('\n', ' ') + "\n").getBytes());
    }
}
