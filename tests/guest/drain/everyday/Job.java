// SPDX-License-Identifier: MIT OR Apache-2.0
import java.io.File;
import java.util.Arrays;
import java.util.Random;

class Job {
    public static void main(String[] words) throws Exception {
        int[] data = new Random().ints(100000).toArray();
        long pid = ProcessHandle.current().pid();
        File counters = new File("/tmp/hsperfdata_" + System.getProperty("user.name"), Long.toString(pid));
        for (int step = 1; ; step++) {
            while (!new File("ask" + step).exists()) Thread.sleep(8000);
            System.gc();
            System.out.println(step + ": " + Arrays.stream(data).parallel().sum() + " " + pid + " " + counters.length());
        }
    }
}
