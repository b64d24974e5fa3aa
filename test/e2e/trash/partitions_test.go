package trash

// partitioned removes all rows of a table with partitions, which the trash must copy.
func (fx *fixture) partitioned() {
	fx.exec("CREATE TABLE parted ("+columns+") PARTITION BY HASH (id) PARTITIONS 3", "ALTER TABLE parted SHARD BY (id)")
	fx.fill("parted", 20)
	fx.run("undo trash restore " + fx.remove("TRUNCATE parted") + " --into unparted")
	fx.want("SELECT COUNT(*) FROM unparted", "20")
	fx.want("SELECT COUNT(*) FROM parted", "0")
}
