package discovery

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// indexTimes has a time for each readable index table, by database and name.
type indexTimes map[[2]string]time.Time

// noteReadable records which index tables have become readable. The caller must hold w.mu.
func (w *Watcher) noteReadable(c *catalog.Catalog) {
	now := time.Now()
	times := indexTimes{}
	for db := range c.All() {
		for _, table := range db.IndexTables() {
			if table.State != catalog.Readable {
				continue
			}
			since, known := w.ReadableSince(db.Name, table.Name)
			if !known {
				since = now
			}
			times[[2]string{db.Name, table.Name}] = since
		}
	}
	w.readable.Store(&times)
}

// ReadableSince returns when the gateway learned that an index table is readable. Every row that
// has existed since then has had an entry. ok is false if the table is not readable now.
func (w *Watcher) ReadableSince(database, table string) (since time.Time, ok bool) {
	if times := w.readable.Load(); times != nil {
		since, ok = (*times)[[2]string{database, table}]
	}
	return since, ok
}
