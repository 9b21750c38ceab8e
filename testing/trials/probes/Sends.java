/** The sending thread of the probes in Java. */
class Sends {
    interface Send {
        void send(String body) throws Exception;
    }

    /** A client that fails to start leaves threads behind, which would keep the process alive. */
    static void exitIfMainFails() {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    static void repeat(String topic, Send send) {
        new Thread(() -> {
            // A probe that is started again repeats no number.
            for (long number = System.currentTimeMillis(); ; number++) {
                var body = topic + " " + number;
                try {
                    Thread.sleep(50);
                    send.send(body);
                    System.out.println("sent " + body);
                } catch (Exception error) {
                    System.out.println("failed " + body + " " + error);
                }
            }
        }).start();
    }
}
