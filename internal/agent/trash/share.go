package trash

import (
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// When a shard's trash is too large, the user who has the most in it gives way. The unit is the
// user and not the database, because one user may be able to create any number of databases.

const (
	// maxRecords is the number of records above which a shard releases some early. Each has its own
	// databases on the server.
	maxRecords = 1000
	// maxAdmittedRecords bounds the records if statements add them faster than the agent may
	// release them.
	maxAdmittedRecords = 4 * maxRecords
)

func countOf(*tabletv1.TrashRecord) uint64 { return 1 }

func bytesOf(r *tabletv1.TrashRecord) (bytes uint64) {
	for _, t := range r.GetTables() {
		bytes += t.GetBytes()
	}
	return bytes
}

func userOf(r *tabletv1.TrashRecord) string { return r.GetUser() }

// databaseOf includes the user, whose records alone count for the choice among its databases.
func databaseOf(r *tabletv1.TrashRecord) string {
	return r.GetUser() + "\x00" + r.GetDatabase().GetName()
}

// ofLargestOwners returns the records of the owners with the largest sum of sizes.
func ofLargestOwners(
	records []*tabletv1.TrashRecord, owner func(*tabletv1.TrashRecord) string, size func(*tabletv1.TrashRecord) uint64,
) []*tabletv1.TrashRecord {
	if len(records) == 0 {
		return nil
	}
	sums := map[string]uint64{}
	for _, r := range records {
		sums[owner(r)] += size(r)
	}
	largest := slices.Max(slices.Collect(maps.Values(sums)))
	return slices.DeleteFunc(slices.Clone(records), func(r *tabletv1.TrashRecord) bool {
		return sums[owner(r)] < largest
	})
}

// victim returns the oldest record of the largest database of the largest user. It returns nil
// while that database's records are all too young. Taking another record instead would let a burst
// of statements displace the entries of other users.
func victim(
	records []*tabletv1.TrashRecord, size func(*tabletv1.TrashRecord) uint64, now time.Time,
) (oldest *tabletv1.TrashRecord) {
	for _, r := range ofLargestOwners(ofLargestOwners(records, userOf, size), databaseOf, size) {
		isOlder := oldest == nil || r.GetTime().AsTime().Before(oldest.GetTime().AsTime())
		if isOlder && isReleasable(r, now) {
			oldest = r
		}
	}
	return oldest
}

func isReleasable(r *tabletv1.TrashRecord, now time.Time) bool {
	return now.Sub(r.GetTime().AsTime()) >= minAge
}

// admit refuses another record of a user who has more than an equal share of an overfull trash.
func admit(records []*tabletv1.TrashRecord, user string) error {
	if len(records) < maxAdmittedRecords {
		return nil
	}
	counts := map[string]int{user: 0}
	for _, r := range records {
		counts[userOf(r)]++
	}
	if counts[user] < maxAdmittedRecords/len(counts) {
		return nil
	}
	return errcode.Refused("user %s already has %d entries in the trash", user, counts[user])
}
