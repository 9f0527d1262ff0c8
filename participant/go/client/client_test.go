package client

import (
	"slices"
	"testing"
)

func TestTheProgramIsNamedWithoutItsPathOrArguments(t *testing.T) {
	for _, one := range []struct{ args, want []string }{
		{[]string{"/srv/my café", "--password=sesame"}, []string{"my_caf_"}},
		{[]string{""}, nil},
		{nil, nil},
	} {
		if got := programHeader(one.args).Get("covenant-program"); !slices.Equal(got, one.want) {
			t.Errorf("got %q for %q, want %q", got, one.args, one.want)
		}
	}
}
