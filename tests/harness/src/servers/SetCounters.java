import java.io.File;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.zookeeper.server.DataTree;
import org.apache.zookeeper.server.persistence.FileTxnSnapLog;

/** Sets counters in the data of a stopped ZooKeeper server. Usage: DIRECTORY [PATH version|creations VALUE]... */
public class SetCounters {
    public static void main(String[] args) throws Exception {
        var directory = new File(args[0]);
        var store = new FileTxnSnapLog(directory, directory);
        var tree = new DataTree();
        var sessions = new ConcurrentHashMap<Long, Integer>();
        store.restore(tree, sessions, (header, record, digest) -> {});
        for (int i = 1; i < args.length; i += 3) {
            var stat = tree.getNode(args[i]).stat;
            int value = Integer.parseInt(args[i + 2]);
            if (args[i + 1].equals("version")) {
                stat.setVersion(value);
            } else {
                stat.setCversion(value);
            }
        }
        store.save(tree, sessions, true);
        store.close();
    }
}
