<?php
// Reads from a replica and writes to the primary through Predis, which checks the role of each. SENTINELS lists the client ports.

require "Predis/autoload.php";

$sentinels = array_map(fn($address) => "tcp://$address?timeout=30", explode(",", getenv("SENTINELS")));
$client = new Predis\Client($sentinels, ["replication" => "sentinel", "service" => "mymaster"]);
$connection = $client->getConnection();

$client->get("predis");
echo $connection->getCurrent() === $connection->getMaster() ? "primary" : "replica", "\n";
$client->set("predis", "written");
echo $client->get("predis"), "\n";
