"""A Django site with the usual settings for production behind a proxy. After `/break`, all its views fail."""
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(
    ROOT_URLCONF=__name__,
    SECRET_KEY="only for tests",
    ALLOWED_HOSTS=["shop.example.com"],
    SECURE_SSL_REDIRECT=True,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    MIDDLEWARE=["django.middleware.security.SecurityMiddleware", "django.middleware.common.CommonMiddleware"],
)
is_broken = False


def page(request):
    if is_broken:
        raise RuntimeError("this version is broken")
    return HttpResponse("the shop of Django")


def break_views(request):
    global is_broken
    is_broken = True
    return HttpResponse()


urlpatterns = [path("", page), path("health", page), path("break", break_views)]
application = get_wsgi_application()
