package doctor

// CheckCounters reports the columns of a keyspace whose counter has used most of their range.
func (f *Findings) CheckCounters(keyspace string, columns []string) {
	if len(columns) > 0 {
		f.Add(Warning, "auto_increment_limit", keyspace,
			"counters are near the limit of their columns' types, at which inserts fail: "+firstFew(columns),
			"change these columns and those that refer to them to a wider type, such as BIGINT UNSIGNED")
	}
}
