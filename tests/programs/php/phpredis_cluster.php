<?php
// Writes through one RedisCluster object of phpredis, as a long-running worker does, and prints the outcome of each write.
// SEEDS lists the cluster ports.

$client = new RedisCluster(null, explode(",", getenv("SEEDS")));
for ($number = 0; ; $number++) {
    try {
        echo $client->set("key:" . $number % 20, $number) ? "written" : "refused", "\n";
    } catch (RedisClusterException $error) {
        echo $error->getMessage(), "\n";
    }
    usleep(20000);
}
