package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Parcels writes rows of which no key has the sharding column, and finds them through the other
// gateway. The primary key and the code have global indexes, and the label gets one from
// GlobalIndex.
func (clients) Parcels(s *soak) client {
	const workers, keptPerWorker = 2, 10
	s.createSharded("parcel", "number bigint AUTO_INCREMENT PRIMARY KEY, id bigint NOT NULL, "+
		"code varchar(20) NOT NULL, label varchar(20) NOT NULL, UNIQUE (code), KEY by_label (label)")
	// The tickets never change. They are enough for a fill to store sorted runs on the shards.
	s.createSharded("ticket", "id bigint PRIMARY KEY, label varchar(20) NOT NULL, KEY by_label (label)")
	tickets := make([]string, 12_000)
	for i := range tickets {
		tickets[i] = fmt.Sprintf("(%d, 't%[1]d')", i)
	}
	s.setUp(s.gateways[0], "INSERT INTO ticket VALUES "+strings.Join(tickets, ", "))

	told := newLedger()
	var kept [workers][]string
	l := s.repeat("parcels", workers, 500*time.Millisecond, func(ctx context.Context, rng *rand.Rand, w, n int) error {
		db := s.gateways[w%len(s.gateways)]
		if len(kept[w]) >= keptPerWorker {
			code := kept[w][0]
			err := told.delete(ctx, db, code, "DELETE FROM parcel WHERE label = ?", code)
			if !bank.Refused(err) {
				kept[w] = kept[w][1:]
			}
			return err
		}
		code := fmt.Sprint(w, "-", n)
		if err := told.insert(ctx, db, code, "INSERT INTO parcel (id, code, label) VALUES (?, ?, ?)",
			rng.Int32(), code, code); err != nil {
			return err
		}
		kept[w] = append(kept[w], code)
		other := s.gateways[(w+1)%len(s.gateways)]
		column := pick(rng, "code", "label")
		query := fmt.Sprintf("SELECT number FROM parcel WHERE %s = '%s'", column, pick(rng, kept[w]...))
		found, err := queryRows(ctx, other, query)
		if err == nil && len(found) != 1 {
			return fmt.Errorf("%w: %s returns %v", errWrong, query, found)
		}
		return err
	})
	verify := func(s *soak, point, limit time.Time) {
		db := s.DB(bank.Keyspace)
		violations := told.violations(s.rows(db, "SELECT code FROM parcel"), point, limit)
		for _, row := range s.rows(db, "SELECT number, QUOTE(code), QUOTE(label) FROM parcel") {
			values := strings.Split(row, "\t")
			for i, column := range []string{"number", "code", "label"} {
				query := "SELECT id FROM parcel WHERE " + column + " = " + values[i]
				if found := s.rows(db, query); len(found) != 1 {
					violations = append(violations, fmt.Errorf("%s returns %v", query, found))
				}
			}
		}
		s.report("parcels", violations)
	}
	return client{progress: l.progress, checkRestored: verify, check: func(s *soak) {
		l.check(s)
		verify(s, time.Now(), time.Now())
	}}
}

// GlobalIndex drops the global index of the parcels' or tickets' labels, and creates it again.
func (operations) GlobalIndex() operation {
	return operation{lane: "schema", claims: ddl, run: func(s *soak) {
		table := pick(s.rng, "parcel", "ticket")
		s.alterDirectly(table, "DROP INDEX by_label", "ADD INDEX by_label (label)")
		s.sleep(between(s.rng, 0, 5*time.Second))
		s.alterDirectly(table, "DROP INDEX by_label", "ADD GLOBAL INDEX by_label (label)")
	}}
}

// GlobalIndexes checks that every global index becomes readable, and has the entries of all rows.
func (checks) GlobalIndexes(s *soak) {
	s.insist(func() error {
		for _, database := range []string{bank.Keyspace, depot} {
			res := new(controlv1.ListIndexesResponse)
			s.read(res, "schema index list "+database)
			for _, x := range res.GetIndexes() {
				if x.GetState() != indexes.Readable {
					return fmt.Errorf("an index is not readable: %v", x)
				}
			}
		}
		return nil
	})
	s.insist(func() error {
		// A later rebuild would hide the gap from a repeated command.
		out, err := s.try("verify --wait --tables parcel,ticket,member " + bank.Keyspace)
		if strings.Contains(fmt.Sprint(out, err), "has no entry") {
			s.t.Fatalf("%s\n%v", out, err)
		}
		return err
	})
}
