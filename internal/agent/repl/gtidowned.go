package repl

import (
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// ownedGTIDs returns a MySQL source's gtid_owned. Transactions that wait for a semi-sync ACK are in
// the binlog but not yet in gtid_executed, and a replica may already have them through another
// replica. MariaDB includes them in its position.
func (r *Repl) ownedGTIDs(ctx context.Context, source *dba.DB) (gtid.Position, error) {
	res, err := source.Query(ctx, "SELECT @@GLOBAL.gtid_owned")
	if err != nil {
		return gtid.Position{}, fmt.Errorf("read the source's gtid_owned: %w", err)
	}
	own, err := gtid.Parse(r.fl.Kind(), withoutOwners(res.Text(0, 0)))
	if err != nil {
		return gtid.Position{}, fmt.Errorf("parse the source's gtid_owned: %w", err)
	}
	return own, nil
}

// withoutOwners converts the value of @@gtid_owned to a GTID set. Each entry is a UUID followed by
// colon-separated NUMBER#THREAD items. A number that several threads wait for has several owners. A
// tag appears as an item of its own (MySQL 8.4 manual, 19.1.6.5).
func withoutOwners(text string) string {
	var out []string
	for entry := range strings.SplitSeq(strings.ReplaceAll(text, "\n", ""), ",") {
		uuid, rest, _ := strings.Cut(strings.TrimSpace(entry), ":")
		source := uuid
		for part := range strings.SplitSeq(rest, ":") {
			if number, _, isOwned := strings.Cut(part, "#"); isOwned {
				out = append(out, source+":"+number)
			} else {
				source = uuid + ":" + part // a tag
			}
		}
	}
	return strings.Join(out, ",")
}
