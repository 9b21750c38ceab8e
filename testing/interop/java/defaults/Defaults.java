import java.util.Properties;

import org.apache.rocketmq.common.MixAll;

/** Prints the default of every key of RocketMQ's broker on the class path. */
public final class Defaults {
    public static void main(String[] arguments) throws Exception {
        String[] sections = {
            "common.BrokerConfig", "store.config.MessageStoreConfig", "remoting.netty.NettyServerConfig",
            "remoting.netty.NettyClientConfig", "auth.config.AuthConfig",
        };
        for (String section : sections) {
            try {
                Object defaults = Class.forName("org.apache.rocketmq." + section).getConstructor().newInstance();
                Properties keys = MixAll.object2Properties(defaults);
                keys.forEach((key, value) -> System.out.println("default " + key + "=" + value));
            } catch (ClassNotFoundException absent) {
                // RocketMQ 4 has no AuthConfig.
            }
        }
        Runtime.getRuntime().halt(0);
    }
}
