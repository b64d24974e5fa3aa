package upgrade

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Format numbers the stored formats that all releases in the file RELEASES share. It grows with
// each new oldest release. The version cannot serve for this, because the builds before and after
// a change of format can have the same one.
const Format = 15

const formatSeparator = " format "

// Record returns the stored form of a cluster version, such as "0.5 format 4".
func (v Version) Record() string { return v.String() + formatSeparator + strconv.Itoa(Format) }

// CheckFormat returns errcode.OtherFormat unless this binary can read an object, such as "the
// backup", that was written in the given format.
func CheckFormat(object string, format int) error {
	switch {
	case format < Format:
		return errcode.New(errcode.OtherFormat, object, "an older")
	case format > Format:
		return errcode.New(errcode.OtherFormat, object, "a newer")
	}
	return nil
}

// AdmitRecord is Admit for the stored form of a cluster version. It returns errcode.OtherFormat if
// the record has a version, but not the Format of this binary.
func AdmitRecord(binary Version, record string) error {
	cluster := Parse(record)
	if _, known := cluster.Get(); known {
		_, number, _ := strings.Cut(record, formatSeparator)
		format, _ := strconv.Atoi(number) // the builds that wrote no number are older than all others
		if err := CheckFormat("the cluster's topology", format); err != nil {
			return err
		}
	}
	return Admit(binary, cluster)
}
