package cli

import (
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// formatEnum formats an enum value: TABLET_TYPE_PRIMARY becomes "primary". The unspecified value
// becomes "".
func formatEnum(name, prefix string) string {
	w := strings.ToLower(strings.TrimPrefix(name, prefix))
	if w == "unspecified" {
		return ""
	}
	return w
}

// formatTabletType returns the display name of a tablet type.
func formatTabletType(t topov1.TabletType) string { return formatEnum(t.String(), "TABLET_TYPE_") }

// formatHealth returns the display name of a health state.
func formatHealth(h controlv1.Health) string { return formatEnum(h.String(), "HEALTH_") }

// formatTime formats t in RFC 3339 with second precision. It returns "" for nil.
func formatTime(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().UTC().Format(time.RFC3339)
}

// formatTimeOfDay formats t with millisecond precision, because observations are often less than a
// second apart.
func formatTimeOfDay(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().UTC().Format("15:04:05.000")
}

// formatDuration formats d with millisecond precision. It returns "" for nil.
func formatDuration(d *durationpb.Duration) string {
	if d == nil {
		return ""
	}
	return d.AsDuration().Round(time.Millisecond).String()
}

// flagIfSet returns a pointer to v if the flag was given and nil otherwise. The API leaves unset
// fields unchanged.
func flagIfSet[T any](cmd *cobra.Command, flag string, v T) *T {
	if !cmd.Flags().Changed(flag) {
		return nil
	}
	return &v
}

// splitShard parses KEYSPACE/SHARD.
func splitShard(s string) (keyspace, shard string, err error) {
	keyspace, shard, ok := strings.Cut(s, "/")
	if !ok || keyspace == "" || shard == "" {
		return "", "", usagef("invalid shard %q: expected KEYSPACE/SHARD, such as commerce/-80", s)
	}
	return keyspace, shard, nil
}
