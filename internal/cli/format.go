package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// FormatEnum formats an enum value: TABLET_TYPE_PRIMARY becomes "primary". The unspecified value
// becomes "".
func FormatEnum(name, prefix string) string {
	w := strings.ToLower(strings.TrimPrefix(name, prefix))
	if w == "unspecified" {
		return ""
	}
	return w
}

// FormatTabletType returns the display name of a tablet type.
func FormatTabletType(t topov1.TabletType) string { return FormatEnum(t.String(), "TABLET_TYPE_") }

// FormatHealth returns the display name of a health state.
func FormatHealth(h controlv1.Health) string { return FormatEnum(h.String(), "HEALTH_") }

// FormatTime formats t in RFC 3339 with second precision. It returns "" for nil.
func FormatTime(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().UTC().Format(time.RFC3339)
}

// FormatTimeOfDay formats t with millisecond precision, because observations are often less than a
// second apart.
func FormatTimeOfDay(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().UTC().Format("15:04:05.000")
}

// FormatDuration formats d with millisecond precision. It returns "" for nil.
func FormatDuration(d *durationpb.Duration) string {
	if d == nil {
		return ""
	}
	return d.AsDuration().Round(time.Millisecond).String()
}

// Pluralize formats a count and its noun, as in "1 shard" or "2 shards".
func Pluralize(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// FlagIfSet returns a pointer to v if the flag was given and nil otherwise. The API leaves unset
// fields unchanged.
func FlagIfSet[T any](cmd *cobra.Command, flag string, v T) *T {
	if !cmd.Flags().Changed(flag) {
		return nil
	}
	return &v
}

// SplitShard parses KEYSPACE/SHARD.
func SplitShard(s string) (keyspace, shard string, err error) {
	keyspace, shard, ok := strings.Cut(s, "/")
	if !ok || keyspace == "" || shard == "" {
		return "", "", Usagef("invalid shard %q: expected KEYSPACE/SHARD, such as commerce/-80", s)
	}
	return keyspace, shard, nil
}
